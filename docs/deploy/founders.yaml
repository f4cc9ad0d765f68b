# Three founders on Kubernetes. They need the Secret dchan-identity, and three machines.
apiVersion: v1
kind: Service
metadata: { name: dchan }
spec:
  clusterIP: None                 # gives each pod a DNS name, such as dchan-0.dchan
  publishNotReadyAddresses: true  # founders must find each other before they are ready
  selector: { app: dchan }
  ports: [{ port: 7001 }]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: dchan }
spec:
  serviceName: dchan
  replicas: 3
  podManagementPolicy: Parallel   # the first start waits for all founders
  # With Parallel, an automatic update would delete one founder while another is down.
  updateStrategy: { type: OnDelete }
  selector: { matchLabels: { app: dchan } }
  template:
    metadata: { labels: { app: dchan } }
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        fsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          # Two founders on one machine would take the quorum with them.
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector: { matchLabels: { app: dchan } }
              topologyKey: kubernetes.io/hostname
          # So would two in one zone, but not every cluster has three zones.
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                labelSelector: { matchLabels: { app: dchan } }
                topologyKey: topology.kubernetes.io/zone
      containers:
        - name: dchan
          image: dchan:0.9.0      # replace it with the name of the image in your registry
          securityContext: { allowPrivilegeEscalation: false, capabilities: { drop: [ALL] } }
          # [::] accepts IPv6 and IPv4, and also works in a pod that has only one of them.
          args: [node, --listen, "[::]:7001", --advertise, "$(POD).dchan:7001", --data, /data, --http, "[::]:9001"]
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: DCHAN_PEERS, value: "dchan-0.dchan:7001,dchan-1.dchan:7001,dchan-2.dchan:7001" }
            - { name: DCHAN_IDENTITY, value: /certs/identity.pem }
          resources: { limits: { memory: 1Gi } }
          # There is no liveness probe, because `dchan node` exits when it needs a restart.
          startupProbe:           # the node is part of its cluster
            httpGet: { path: /ready, port: 9001 }
            periodSeconds: 5
            failureThreshold: 120
          readinessProbe:         # its replica has caught up, and it reaches the other founders directly
            httpGet: { path: /ready/replica, port: 9001 }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: certs, mountPath: /certs }  # with subPath, a renewed certificate would not arrive
      volumes: [{ name: certs, secret: { secretName: dchan-identity } }]
  volumeClaimTemplates:
    - metadata: { name: data }
      spec: { accessModes: [ReadWriteOnce], resources: { requests: { storage: 1Gi } } }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: { name: dchan }
spec:
  maxUnavailable: 1               # preserves the quorum
  selector: { matchLabels: { app: dchan } }
