# The nodes of ../kubernetes on separate machines, with daily backups. docs/kubernetes.md has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
  - backups.yaml
components:
  - separate-machines
replacements:
  - source: {kind: StatefulSet, fieldPath: spec.template.spec.containers.0.image}
    targets:
      - select: {kind: CronJob}
        fieldPaths: [spec.jobTemplate.spec.template.spec.containers.0.image]
