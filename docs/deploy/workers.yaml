# Workers on Kubernetes, for the founders of founders.yaml.
apiVersion: apps/v1
kind: Deployment
metadata: { name: pictures }
spec:
  replicas: 20
  selector: { matchLabels: { app: pictures } }
  template:
    metadata: { labels: { app: pictures } }
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      terminationGracePeriodSeconds: 300  # longer than the longest job
      containers:
        - name: worker
          image: pictures:1       # replace it with your image, which has dchan as the entry point, and your command
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          # Without --listen, a worker takes the address from which it reaches the founders, IPv6 or IPv4, and a free port.
          args: [work, pictures, --http, "[::]:9001", --, /shrink, "{}"]
          env:
            - { name: DCHAN_PEERS, value: "dchan-0.dchan:7001,dchan-1.dchan:7001,dchan-2.dchan:7001" }
            - { name: DCHAN_IDENTITY, value: /certs/identity.pem }
          readinessProbe:         # a rolling update waits until the new worker has joined
            httpGet: { path: /ready, port: 9001 }
          livenessProbe:          # does not fail during quorum loss
            httpGet: { path: /live, port: 9001 }
          volumeMounts: [{ name: certs, mountPath: /certs }]
      volumes: [{ name: certs, secret: { secretName: dchan-identity } }]
