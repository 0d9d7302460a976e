# A daily job that succeeds once for each occurrence, even if Kubernetes starts it twice. Replace the image and `my-report`.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: report
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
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
              # Keep the schedule and the zone equal to those above.
              command: [leasehold, run, --schedule, "0 3 * * *", --timezone, Etc/UTC, report, --, my-report]
              env:
                - {name: LEASEHOLD_ENGINE, value: "kubernetes://"}
              securityContext:
                runAsNonRoot: true
                runAsUser: 65532
                allowPrivilegeEscalation: false
                capabilities: {drop: [ALL]}
                seccompProfile: {type: RuntimeDefault}
