# Three nodes of Quorate, two of which must have stored a write before it is acknowledged. No image is published:
# build one as docs/packages.md says, and name it under `image` below. docs/kubernetes.md has the commands.
#
# Everything goes into the current namespace. Programs there reach the cluster at quorate:7401.

# The names of the nodes, such as quorate-0.quorate-nodes. The nodes need them before they are ready: they elect a
# leader first.
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
  labels: {app.kubernetes.io/name: quorate}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: quorate}
  ports:
    - name: clients
      port: 7401
    - name: nodes
      port: 7501
    - name: http
      port: 7409
---
# Where clients find a node that is ready. It tells them which one leads.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  selector: {app.kubernetes.io/name: quorate}
  ports:
    - name: clients
      port: 7401
---
# Only the nodes may reach the port of the nodes. This has no effect unless the network plugin enforces policies.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: quorate}
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 7401
        - port: 7409
    - ports:
        - port: 7501
      from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: quorate}
---
# While one node is down, no other is evicted.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: {app.kubernetes.io/name: quorate}
spec:
  serviceName: quorate-nodes
  replicas: 3
  # The nodes wait for each other when the cluster forms, so they start together.
  podManagementPolicy: Parallel
  # A rolling update would stop a second node while one is down: it ignores the disruption budget, and with `Parallel`
  # also the pods of lower numbers. So `manage apply` deletes each pod when that is safe.
  updateStrategy:
    type: OnDelete
  # A new pod has a new address, and the cluster's DNS may give the other nodes the old one for 30 s. The pod counts as
  # available only after that.
  minReadySeconds: 40
  selector:
    matchLabels: {app.kubernetes.io/name: quorate}
  template:
    metadata:
      labels: {app.kubernetes.io/name: quorate}
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: quorate}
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
        - name: quorate
          image: quorate:0.1.8
          args:
            - --id-from-hostname # quorate-0 is node 1
            - --quorum=2
            - --replica=1=quorate-0.quorate-nodes:7501
            - --replica=2=quorate-1.quorate-nodes:7501
            - --replica=3=quorate-2.quorate-nodes:7501
            - --listen=0.0.0.0:7401
            - --listen-peers=0.0.0.0:7501
            - --advertise=$(POD).quorate-nodes.$(NAMESPACE).svc:7401
            - --http=0.0.0.0:7409
            - --data=/var/lib/quorate
            - --memory-mib=400
            # kustomization.yaml adds TLS. Without it, the nodes start only with this, which lets every pod in:
            # - --trust-network
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          ports:
            - name: clients
              containerPort: 7401
            - name: nodes
              containerPort: 7501
            - name: http
              containerPort: 7409
          # Fails only if the process hangs. Without a leader or with a full disk a restart would not help.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
          # All keys and values are in memory. The limit needs a margin above --memory-mib: docs/limits.md#memory.
          # Where a limit allows less than two CPUs, a node does not poll for traffic: it is slower then.
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
  # Use disks, not a network file system. They stay when the StatefulSet is deleted.
  volumeClaimTemplates:
    - metadata:
        name: data
        labels: {app.kubernetes.io/name: quorate}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 20Gi
