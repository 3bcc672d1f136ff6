# The backups of node 1. Those of the other nodes are derived from this file, so a change here applies to all.
#
# Name a storage class that outlives the machine and the disk of a node.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: quorate-backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 20Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: quorate-backup
spec:
  # A run makes a backup only if one is due. So one that has failed is soon tried again.
  schedule: "*/10 * * * *"
  concurrencyPolicy: Forbid
  successfulJobsHistoryLimit: 1
  jobTemplate:
    metadata:
      labels: {app.kubernetes.io/name: quorate-backup}
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: 1800
      template:
        spec:
          restartPolicy: Never
          # With a grace period, a pod on a dead machine would stay Terminating, keep both claims, and forbid all further
          # Jobs. A backup may be killed at any time.
          terminationGracePeriodSeconds: 0
          tolerations:
            - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
          # Only pods on one machine can share a disk.
          affinity:
            podAffinity:
              requiredDuringSchedulingIgnoredDuringExecution:
                - topologyKey: kubernetes.io/hostname
                  labelSelector: {matchLabels: {statefulset.kubernetes.io/pod-name: quorate-0}}
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              image: that-of-the-nodes
              args: [backup, /var/lib/quorate, /backups, --every=1d, --keep=7, --once]
              resources:
                requests: {memory: 192Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              volumeMounts:
                - {name: data, mountPath: /var/lib/quorate, readOnly: true}
                - {name: backups, mountPath: /backups}
          volumes:
            - {name: data, persistentVolumeClaim: {claimName: data-quorate-0}}
            - {name: backups, persistentVolumeClaim: {claimName: quorate-backups}}
