# An application with the Redis proxy beside it, for the nodes of quorate.yaml. Name your own images below. The
# application finds "Redis" at 127.0.0.1:6379, which no other pod can reach. This needs Kubernetes 1.29 or newer.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: application
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: application}
  template:
    metadata:
      labels: {app.kubernetes.io/name: application}
    spec:
      containers:
        - name: application
          image: application
          env:
            - {name: REDIS_URL, value: "redis://127.0.0.1:6379"}
      # With `restartPolicy: Always` this is a sidecar: it starts before the application, and stops after it.
      initContainers:
        - name: redis-face
          restartPolicy: Always
          image: quorate:0.1.8
          command: [/usr/bin/quorate, redis, --servers=quorate:7401, --http=0.0.0.0:7410]
          # For nodes with TLS and users, remove the # from the lines below, and first run:
          #   kubectl create secret generic redis-face --from-file=tls/authority.pem --from-file=token=FILE
          # args: [--tls=/etc/quorate/redis, --token-file=/etc/quorate/redis/token]
          # volumeMounts: [{name: redis-face, mountPath: /etc/quorate/redis, readOnly: true}]
          ports:
            - name: face-http
              containerPort: 7410
          # Neither probe depends on the cluster: a restart of the proxy would not help it.
          startupProbe:
            httpGet: {path: /livez, port: 7410}
            periodSeconds: 1
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /livez, port: 7410}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A pod that requests no memory is the first to be evicted.
          resources:
            requests: {memory: 128Mi}
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
      # securityContext: {fsGroup: 65532}
      # volumes: [{name: redis-face, secret: {secretName: redis-face, defaultMode: 0440}}]
