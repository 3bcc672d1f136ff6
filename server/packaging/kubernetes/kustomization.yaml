# The nodes of quorate.yaml with TLS. The directory `tls` needs the certificates: see docs/kubernetes.md.
#
# Everything goes into the current namespace. The pods of a StatefulSet share one template, so each pod can read the
# private keys of all three nodes.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - quorate.yaml
# The name stays when the files change. So the nodes notice new files, and are not restarted.
generatorOptions:
  disableNameSuffixHash: true
secretGenerator:
  - name: quorate-tls
    files:
      - tls/authority.pem
      - node-1-certificate.pem=tls/node-1/certificate.pem
      - node-1-key.pem=tls/node-1/key.pem
      - node-2-certificate.pem=tls/node-2/certificate.pem
      - node-2-key.pem=tls/node-2/key.pem
      - node-3-certificate.pem=tls/node-3/certificate.pem
      - node-3-key.pem=tls/node-3/key.pem
patches:
  - target: {kind: StatefulSet, name: quorate}
    patch: |
      # `quorate` reads this variable, too: kubectl exec quorate-0 -- quorate status
      - op: add
        path: /spec/template/spec/containers/0/env/-
        value: {name: QUORATE_TLS, value: /etc/quorate/tls/$(POD)}
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
      - op: add
        path: /spec/template/spec/volumes
        value:
          - name: tls
            secret:
              secretName: quorate-tls
              defaultMode: 0440
              items:
                - {key: authority.pem, path: quorate-0/authority.pem}
                - {key: node-1-certificate.pem, path: quorate-0/certificate.pem}
                - {key: node-1-key.pem, path: quorate-0/key.pem}
                - {key: authority.pem, path: quorate-1/authority.pem}
                - {key: node-2-certificate.pem, path: quorate-1/certificate.pem}
                - {key: node-2-key.pem, path: quorate-1/key.pem}
                - {key: authority.pem, path: quorate-2/authority.pem}
                - {key: node-3-certificate.pem, path: quorate-2/certificate.pem}
                - {key: node-3-key.pem, path: quorate-2/key.pem}
