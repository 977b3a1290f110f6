# Three nodes in Kubernetes: kubectl apply --filename conf/kubernetes.yaml
# After every change, run conf/rollout.sh, which replaces the pods.
# Programs find them at hraftd-client:11000.

# For the nodes: each has a DNS name, and "hraftd" resolves to all of them.
apiVersion: v1
kind: Service
metadata:
  name: hraftd
  labels: {app: hraftd}
spec:
  clusterIP: None
  # Nodes are ready only when they have found each other.
  publishNotReadyAddresses: true
  selector: {app: hraftd}
  ports:
    - {name: http, port: 11000}
    - {name: raft, port: 12000}
---
# For programs: only nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: hraftd-client
  labels: {app: hraftd}
spec:
  selector: {app: hraftd}
  ports:
    - {name: http, port: 11000}
---
# Draining machines and rollout.sh evict one node at a time, and wait until it is back.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: hraftd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: hraftd}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: hraftd
  labels: {app: hraftd}
spec:
  replicas: 3
  serviceName: hraftd
  # The first node waits for the others, so all start at once.
  podManagementPolicy: Parallel
  # Kubernetes' own rolling update would then stop a node even while another is down, and
  # so cost the majority. rollout.sh replaces the pods instead.
  updateStrategy: {type: OnDelete, rollingUpdate: null}
  selector:
    matchLabels: {app: hraftd}
  template:
    metadata:
      labels: {app: hraftd}
    spec:
      # A node stops within five seconds, and hands over first if it leads.
      terminationGracePeriodSeconds: 30
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: hraftd}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: hraftd
          # Replace this with your registry and version.
          image: hraftd:latest
          imagePullPolicy: IfNotPresent
          env:
            - name: POD
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IPS
              valueFrom: {fieldRef: {fieldPath: status.podIPs}}
          # [::] includes IPv4, but a kernel without IPv6 refuses it.
          command:
            - /bin/sh
            - -c
            - >-
              case "$POD_IPS" in *:*) all="[::]" ;; *) all=0.0.0.0 ;; esac;
              exec hraftd --haddr="$all:11000" --raddr="$all:12000" "$@"
            - sh
          args:
            - --id=$(POD)
            - --hadv=$(POD).hraftd:11000
            - --radv=$(POD).hraftd:12000
            - --expect=3
            - --join=hraftd:11000
            - --on-follower=forward
            - /var/lib/hraftd/data
          ports:
            - {name: http, containerPort: 11000}
            - {name: raft, containerPort: 12000}
          # Succeeds once the data is loaded, which can take a while after a crash.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 2
          lifecycle:
            preStop:
              # Meanwhile the service sends new connections elsewhere.
              exec: {command: [sleep, "3"]}
          resources:
            # A node's memory grows with age, and a pod above its request may be evicted.
            requests: {cpu: 100m, memory: 1Gi}
            # This gives a quota of 216 MB for keys and values.
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/hraftd}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 5Gi}
