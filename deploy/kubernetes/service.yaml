# Two replicas of the lock service. They need the Secrets `leasehold` and `leasehold-tls`, and an engine on which any replica
# serves any claim: PostgreSQL, MySQL or Redis.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: leasehold
spec:
  replicas: 2
  selector:
    matchLabels: {app: leasehold}
  template:
    metadata:
      labels: {app: leasehold}
    spec:
      automountServiceAccountToken: false
      containers:
        - name: leasehold
          image: leasehold:0.10.0
          command:
            - leasehold
            - serve
            - --listen
            - ":7421"
            - --engine-file=/run/secrets/leasehold/engine
            - --tokens=/run/secrets/leasehold/tokens.json
            - --tls-cert=/run/secrets/tls/tls.crt
            - --tls-key=/run/secrets/tls/tls.key
          ports:
            - {name: https, containerPort: 7421}
          livenessProbe:
            httpGet: {path: /healthz, port: https, scheme: HTTPS}
          readinessProbe:
            httpGet: {path: /readyz, port: https, scheme: HTTPS}
          # No `subPath`, because such a mount never shows a changed Secret.
          volumeMounts:
            - {name: leasehold, mountPath: /run/secrets/leasehold, readOnly: true}
            - {name: tls, mountPath: /run/secrets/tls, readOnly: true}
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
            readOnlyRootFilesystem: true
      volumes:
        - name: leasehold
          secret: {secretName: leasehold}
        - name: tls
          secret: {secretName: leasehold-tls}
---
apiVersion: v1
kind: Service
metadata:
  name: leasehold
spec:
  selector: {app: leasehold}
  ports:
    - {name: https, port: 7421, targetPort: https}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: leasehold
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: leasehold}
