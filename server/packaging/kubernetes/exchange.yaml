# The replicator of a region whose nodes are those of quorate.yaml. Name your own image below. It serves no port, so it
# has no probes: the metrics of the other regions' nodes show whether it works.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: quorate-exchange
spec:
  # It keeps no state. A second one does no harm, but sends most changes a second time.
  replicas: 1
  selector:
    matchLabels: {app.kubernetes.io/name: quorate-exchange}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorate-exchange}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: exchange
          image: quorate:0.1.8
          command: [/usr/bin/quorate, regions, replicate, --servers=quorate:7401]
          # Unless the nodes have --trust-network, remove the # from the lines below. First run this for each region,
          # with a directory that has its authority.pem and an administrator's token. Here, eu is this region.
          #   kubectl create secret generic region-eu --from-file=regions/eu
          # args: [--credentials=/regions, --tls=/regions/eu, --token-file=/regions/eu/token]
          # volumeMounts:
          #   - {name: eu, mountPath: /regions/eu, readOnly: true}
          #   - {name: us, mountPath: /regions/us, readOnly: true}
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
      # volumes:
      #   - {name: eu, secret: {secretName: region-eu, defaultMode: 0440}}
      #   - {name: us, secret: {secretName: region-us, defaultMode: 0440}}
