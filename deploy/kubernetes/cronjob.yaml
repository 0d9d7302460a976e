# A daily job that succeeds once for each occurrence, even if Kubernetes starts it twice. Replace the image and `my-report`.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: report
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  # A start must be less than a quarter of the period late.
  startingDeadlineSeconds: 3600
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 14400
      template:
        spec:
          serviceAccountName: leasehold
          restartPolicy: Never
          containers:
            - name: report
              image: my-app:1
              # It waits for the lock, so a retry gets past a pod that died while it held the lock.
              command: [leasehold, run, --once-per, 1d, report, --, my-report]
              env:
                - {name: LEASEHOLD_ENGINE, value: "kubernetes://"}
              securityContext:
                runAsNonRoot: true
                runAsUser: 65532
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
                seccompProfile: {type: RuntimeDefault}
