# The shards 2 and 3, beside the nodes of ../kubernetes. Those are shard 1, and nothing here changes them.
# README.md has the commands.
#
# For one more shard, copy the directory shard-3, change its numbers, and name it here and in grow.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - shard-2
  - shard-3
