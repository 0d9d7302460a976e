# Three pods, of which only the leader runs the program. Replace the image and `my-scheduler`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: scheduler
spec:
  replicas: 3
  selector:
    matchLabels: {app: scheduler}
  template:
    metadata:
      labels: {app: scheduler}
    spec:
      serviceAccountName: leasehold
      containers:
        - name: scheduler
          image: my-app:1
          command: [leasehold, elect, scheduler, --address, "$(POD_IP):8080", --keep-trying, --metrics, ":9464", --, my-scheduler]
          env:
            - {name: LEASEHOLD_ENGINE, value: "kubernetes://"}
            - name: POD_IP
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          ports:
            - {name: metrics, containerPort: 9464}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
          # Not /leader: a rolling update would wait forever for a standby to become ready.
          readinessProbe:
            httpGet: {path: /healthz, port: metrics}
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
