# ../kubernetes-production, and an archive of the log between its daily backups. docs/kubernetes.md has the commands.
# A lasting pod could follow more closely, but would keep the disk of its node from moving to another machine.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes-production
patches:
  - target: {kind: CronJob, name: quorate-backup.*}
    patch: |
      - op: replace
        path: /spec/schedule
        value: "* * * * *"
      - op: add
        path: /spec/jobTemplate/spec/template/spec/containers/0/args/-
        value: --follow
