apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../shard
nameSuffix: -shard-3
labels:
  # With the name "quorate", the selectors of shard 1 would match these pods.
  - includeSelectors: true
    pairs:
      app.kubernetes.io/name: quorate-shard-3
      shard: "3"
