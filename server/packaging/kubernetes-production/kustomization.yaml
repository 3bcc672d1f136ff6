# The nodes of ../kubernetes on separate machines, with daily backups. docs/kubernetes.md has the commands.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../kubernetes
  # Each node has its own backups, because a pod stays on a dead machine until an operator moves it.
  - backups/node-1
  - backups/node-2
  - backups/node-3
components:
  - separate-machines
replacements:
  - source: {kind: StatefulSet, fieldPath: spec.template.spec.containers.0.image}
    targets:
      - select: {kind: CronJob}
        fieldPaths: [spec.jobTemplate.spec.template.spec.containers.0.image]
