# What all further shards have in common: the objects and certificates of shard 1, with other addresses.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../kubernetes # Without TLS: ../../kubernetes/quorate.yaml
# In production, remove the # from the next line.
# components: [../../kubernetes-production/separate-machines]
patches:
  - target: {kind: StatefulSet, name: quorate}
    patch: |
      # Each test fails if quorate.yaml has another line at that place.
      - {op: test, path: /spec/template/spec/containers/0/args/2, value: "--replica=1=quorate-0.quorate-nodes:7501"}
      - {op: test, path: /spec/template/spec/containers/0/args/7, value: "--advertise=$(POD).quorate-nodes.$(NAMESPACE).svc:7401"}
      - {op: test, path: /spec/template/spec/containers/0/env/0/name, value: POD}
      - op: replace
        path: /spec/template/spec/containers/0/args/2
        value: --replica=1=quorate-shard-$(SHARD)-0.quorate-nodes-shard-$(SHARD):7501
      - op: replace
        path: /spec/template/spec/containers/0/args/3
        value: --replica=2=quorate-shard-$(SHARD)-1.quorate-nodes-shard-$(SHARD):7501
      - op: replace
        path: /spec/template/spec/containers/0/args/4
        value: --replica=3=quorate-shard-$(SHARD)-2.quorate-nodes-shard-$(SHARD):7501
      - op: replace
        path: /spec/template/spec/containers/0/args/7
        value: --advertise=quorate-shard-$(SHARD)-$(INDEX).quorate-nodes-shard-$(SHARD).$(NAMESPACE).svc:7401
      - op: add
        path: /spec/template/spec/containers/0/args/-
        value: --shard=$(SHARD)
      # A node uses the certificate of the node with its number in shard 1, whose directory this variable names.
      - op: replace
        path: /spec/template/spec/containers/0/env/0
        value: {name: POD, value: quorate-$(INDEX)}
      # A variable can use only those before it. Pods have their index as a label since Kubernetes 1.28.
      - op: add
        path: /spec/template/spec/containers/0/env/0
        value: {name: INDEX, valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
      - op: add
        path: /spec/template/spec/containers/0/env/0
        value: {name: SHARD, valueFrom: {fieldRef: {fieldPath: "metadata.labels['shard']"}}}
