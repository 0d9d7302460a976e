# Prometheus alert rules for leasehold. docs/monitoring.md says what to do when each fires.
groups:
  - name: leasehold
    rules:
      # Candidates wait for as long as they run, so the rules on waits leave out groups with an election.
      - alert: LeaseholdContention
        expr: |
          histogram_quantile(0.95,
            sum by (job, engine, group, le) (rate(leasehold_wait_duration_seconds_bucket{outcome=~"acquired|timed_out"}[5m]))
          ) > 1
          unless on (job, engine, group) leasehold_leader
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Over 5% of callers wait more than 1 s for a lock in {{ $labels.group }}.

      - alert: LeaseholdTimeouts
        expr: |
          sum by (job, engine, group) (rate(leasehold_wait_duration_seconds_count{outcome=~"timed_out|failed"}[5m]))
            / sum by (job, engine, group) (rate(leasehold_wait_duration_seconds_count[5m]))
          > 0.01
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Over 1% of calls for a lock in {{ $labels.group }} time out or fail.

      - alert: LeaseholdEngineFailing
        expr: sum by (job, engine) (increase(leasehold_engine_failures_total[3m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Connections or requests to the engine {{ $labels.engine }} keep failing.

      # An idle service sends no requests, but each scrape lists the holders.
      - alert: LeaseholdServiceCannotList
        expr: leasehold_service_open_requests unless on (job, instance) leasehold_service_holders
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The lock service at {{ $labels.instance }} cannot list the locks of its engine.

      # The counter misses the loss of a process that was not scraped before it.
      - alert: LeaseholdLockLost
        expr: |
          sum by (job, engine, group) (increase(leasehold_lost_total[10m])) > 0
          or max by (job, engine, group) (max_over_time(leasehold_last_loss_timestamp_seconds[10m]) > 0) > time() - 600
        labels:
          severity: critical
        annotations:
          summary: A lock in {{ $labels.group }} ended before its release.

      - alert: LeaseholdRenewalsAtRisk
        expr: sum by (job, engine, group) (increase(leasehold_at_risk_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: Half of a lease in {{ $labels.group }} passed without a renewal.

      # The second operand is for releases that export no ages.
      - alert: LeaseholdLongHold
        expr: |
          (
            leasehold_oldest_hold_age_seconds > 900
            or (
              leasehold_holds and leasehold_holds offset 15m and min_over_time(leasehold_holds[15m]) > 0
              unless ignoring (outcome) increase(leasehold_hold_duration_seconds_count[15m]) > 0
              unless ignoring (name) leasehold_leader
              unless leasehold_oldest_hold_age_seconds
            )
          )
          unless on (job, instance, textfile) leasehold_run_daemon
        labels:
          severity: warning
        annotations:
          summary: A lock in {{ $labels.group }} has been held for over 15 minutes.

      # The holder may be a process that is not scraped.
      - alert: LeaseholdLongWait
        expr: |
          leasehold_oldest_wait_age_seconds > 900
          unless ignoring (name) leasehold_leader
          unless on (job, instance, textfile) leasehold_run_daemon
        labels:
          severity: warning
        annotations:
          summary: A caller has waited for a lock in {{ $labels.group }} for over 15 minutes.

      # The lock service exports no ages, so its long holds show only when they end.
      - alert: LeaseholdLongHoldEnded
        expr: |
          sum by (job, engine, group) (increase((
            leasehold_hold_duration_seconds_count - ignoring (le) leasehold_hold_duration_seconds_bucket{le=~"900(\\.0)?"}
            unless on (job, instance, textfile) leasehold_run_daemon
          )[10m:1m])) > 0
          unless on (job, engine, group) leasehold_leader
        labels:
          severity: info
        annotations:
          summary: A lock in {{ $labels.group }} was held for over 15 minutes.

      - alert: LeaseholdStaleWriteRefused
        expr: sum by (job, group) (increase(leasehold_fence_rejected_total[10m])) > 0
        labels:
          severity: warning
        annotations:
          summary: A fence refused a stale token of a lock in {{ $labels.group }}.

      # The second operand keeps the alert firing for an hour after the last candidate's series has gone.
      - alert: LeaseholdNoLeader
        expr: |
          (
            sum by (job, name) (leasehold_leader)
            or 0 * sum by (job, name) (last_over_time(leasehold_leader[1h]))
          ) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The election {{ $labels.name }} has no leader.

      # Processes are scraped at different times, so a handover can briefly show two leaders. Their engines may differ.
      - alert: LeaseholdTwoLeaders
        expr: sum by (job, name) (leasehold_leader) > 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The election {{ $labels.name }} has more than one leader.

      # A rolling restart of a few candidates stays below the threshold. The counter misses a term that begins before
      # the first scrape of its process.
      - alert: LeaseholdLeaderFlapping
        expr: |
          sum by (job, name) (increase(leasehold_election_leader_changes_total[15m])) > 5
          or changes(max by (job, name) (max_over_time(leasehold_election_last_term_timestamp_seconds[15m]))[15m:30s]) > 5
        labels:
          severity: warning
        annotations:
          summary: The election {{ $labels.name }} has had over 5 new terms in 15 minutes.

      # Without a hold, 75 says that the lock was busy, which is normal for a job that several machines start.
      # A later success on any machine ends the alert. Within one second, only another machine's success counts as later.
      - alert: LeaseholdJobFailed
        expr: |
          (
            leasehold_run_last_exit_code != 0 != 75
            or leasehold_run_last_exit_code == 75 and on (instance, textfile) leasehold_hold_duration_seconds_count > 0
          )
          unless leasehold_run_last_end_timestamp_seconds
            < on (textfile) group_left max by (textfile) (leasehold_run_last_success_timestamp_seconds)
          unless leasehold_run_last_end_timestamp_seconds
            == on (textfile) group_left max by (textfile) (
              leasehold_run_last_success_timestamp_seconds and leasehold_run_last_exit_code == 0
            )
          unless on (job, instance, textfile) leasehold_run_daemon
        labels:
          severity: warning
        annotations:
          summary: The last run of {{ $labels.textfile }} exited with {{ $value }}.

      # The lock service reads the job records. Every replica reports the same jobs.
      - alert: LeaseholdScheduleMissed
        expr: max by (job, name) (leasehold_service_job_overdue) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: The job {{ $labels.name }} is overdue.

      # Another caller has five minutes to take over.
      - alert: LeaseholdLastRunFailed
        expr: max by (job, name) (leasehold_service_job_failed) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The last run of the job {{ $labels.name }} has failed or died.

      - alert: LeaseholdJobsUnchecked
        expr: min by (job) (leasehold_service_jobs_incomplete) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The lock service cannot check all jobs.

      # The latest success says when the next one is expected. Without a schedule, that is after 25 hours.
      - alert: LeaseholdJobOverdue
        expr: |
          time() > (
            max by (textfile) (
              leasehold_run_next_success_timestamp_seconds > (
                leasehold_run_last_success_timestamp_seconds
                == on (textfile) group_left max by (textfile) (leasehold_run_last_success_timestamp_seconds)
              )
            )
            or 25 * 3600 + max by (textfile) (leasehold_run_last_success_timestamp_seconds)
            or 25 * 3600 + 0 * max by (textfile) (leasehold_run_last_end_timestamp_seconds)
          )
          unless on (textfile) leasehold_run_daemon
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: No run of {{ $labels.textfile }} has succeeded in time.
