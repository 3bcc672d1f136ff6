apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../node-1
nameSuffix: -node-2
patches:
  - target: {kind: CronJob}
    patch: |
      - op: replace
        path: /spec/jobTemplate/spec/template/spec/affinity/podAffinity/requiredDuringSchedulingIgnoredDuringExecution/0/labelSelector
        value: {matchLabels: {statefulset.kubernetes.io/pod-name: quorate-1}}
      - {op: test, path: /spec/jobTemplate/spec/template/spec/volumes/0/name, value: data}
      - op: replace
        path: /spec/jobTemplate/spec/template/spec/volumes/0/persistentVolumeClaim/claimName
        value: data-quorate-1
