# The dashboard and the HTTP API on Kubernetes, for the founders of founders.yaml. They need the Secret dchan-token.
apiVersion: v1
kind: Service
metadata: { name: dchan-api }
spec:
  selector: { app: dchan-api }
  ports: [{ port: 9001 }]
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: dchan-api }
spec:
  replicas: 2
  selector: { matchLabels: { app: dchan-api } }
  template:
    metadata: { labels: { app: dchan-api } }
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: dchan
          image: dchan:0.9.0      # replace it with the name of the image in your registry
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          # These nodes have no vote and no disk. They speak plain HTTP, and the token is all that protects them.
          args: [node, --http, "[::]:9001", --http-behind-proxy]
          env:
            - { name: DCHAN_PEERS, value: "dchan-0.dchan:7001,dchan-1.dchan:7001,dchan-2.dchan:7001" }
            - { name: DCHAN_IDENTITY, value: /certs/identity.pem }
            - { name: DCHAN_HTTP_TOKEN, valueFrom: { secretKeyRef: { name: dchan-token, key: token } } }
          startupProbe:           # the node is part of its cluster
            httpGet: { path: /ready, port: 9001 }
            periodSeconds: 5
            failureThreshold: 120
          readinessProbe:         # does not fail during quorum loss, when the dashboard is needed most
            httpGet: { path: /live, port: 9001 }
          lifecycle:              # the Service stops sending requests before the node shuts down
            preStop: { exec: { command: [sleep, "5"] } }
          volumeMounts: [{ name: certs, mountPath: /certs }]
      volumes: [{ name: certs, secret: { secretName: dchan-identity } }]
