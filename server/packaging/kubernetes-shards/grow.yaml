# Adds the shards, and gives all of them the same number of slots. It can be run again at any time:
#
#   kubectl create -f grow.yaml
#
# Name the same image as in quorate.yaml. Without TLS, remove the line with QUORATE_TLS.
apiVersion: batch/v1
kind: Job
metadata:
  generateName: quorate-grow-
spec:
  # A new try goes on where the last one has ended.
  backoffLimit: 6
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorate-grow}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - &quorate
          name: rebalance
          image: quorate:0.1.8
          command: [/usr/bin/quorate, shards]
          args: [rebalance]
          env:
            - {name: QUORATE_SERVERS, value: "quorate:7401"}
            - {name: QUORATE_TLS, value: /etc/quorate/tls}
            # A cluster with users needs the access token of an administrator.
            - name: QUORATE_TOKEN
              valueFrom:
                secretKeyRef: {name: quorate-admin, key: token, optional: true}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
      # These run first, one after the other.
      initContainers:
        - {<<: *quorate, name: add-2, args: [add, "quorate-shard-2:7401"]}
        - {<<: *quorate, name: add-3, args: [add, "quorate-shard-3:7401"]}
      volumes:
        - name: tls
          secret:
            secretName: quorate-tls
            optional: true
            defaultMode: 0440
            items:
              - {key: authority.pem, path: authority.pem}
              # A cluster without users serves only clients with a certificate, and a new shard has no users yet.
              - {key: node-1-certificate.pem, path: certificate.pem}
              - {key: node-1-key.pem, path: key.pem}
