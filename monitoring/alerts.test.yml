# promtool test rules monitoring/alerts.test.yml
#
# Each test has series that must fire the rule and series that must not. Samples are a minute apart.
rule_files: [alerts.yml]
tests:
  - name: contention
    interval: 1m
    input_series:
      - { series: 'leasehold_wait_duration_seconds_bucket{group="slow",outcome="acquired",le="1"}', values: 0+90x30 }
      - { series: 'leasehold_wait_duration_seconds_bucket{group="slow",outcome="acquired",le="5"}', values: 0+100x30 }
      - { series: 'leasehold_wait_duration_seconds_bucket{group="slow",outcome="acquired",le="+Inf"}', values: 0+100x30 }
      - { series: 'leasehold_wait_duration_seconds_bucket{group="fast",outcome="acquired",le="1"}', values: 0+99x30 }
      - { series: 'leasehold_wait_duration_seconds_bucket{group="fast",outcome="acquired",le="5"}', values: 0+100x30 }
      - { series: 'leasehold_wait_duration_seconds_bucket{group="fast",outcome="acquired",le="+Inf"}', values: 0+100x30 }
      - { series: 'leasehold_wait_duration_seconds_bucket{group="election",outcome="acquired",le="5"}', values: 0x30 }
      - { series: 'leasehold_wait_duration_seconds_bucket{group="election",outcome="acquired",le="+Inf"}', values: 0+1x30 }
      - { series: 'leasehold_leader{group="election",name="e"}', values: 1x30 }
    alert_rule_test:
      - { alertname: LeaseholdContention, eval_time: 5m }
      - alertname: LeaseholdContention
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, group: slow }
            exp_annotations: { summary: Over 5% of callers wait more than 1 s for a lock in slow. }

  - name: timeouts
    interval: 1m
    input_series:
      - { series: 'leasehold_wait_duration_seconds_count{group="late",outcome="acquired"}', values: 0+98x30 }
      - { series: 'leasehold_wait_duration_seconds_count{group="late",outcome="timed_out"}', values: 0+2x30 }
      - { series: 'leasehold_wait_duration_seconds_count{group="down",outcome="failed"}', values: 0+1x30 }
      - { series: 'leasehold_wait_duration_seconds_count{group="fine",outcome="busy"}', values: 0+200x30 }
      - { series: 'leasehold_wait_duration_seconds_count{group="fine",outcome="timed_out"}', values: 0+1x30 }
    alert_rule_test:
      - { alertname: LeaseholdTimeouts, eval_time: 3m }
      - alertname: LeaseholdTimeouts
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, group: late }
            exp_annotations: { summary: Over 1% of calls for a lock in late time out or fail. }
          - exp_labels: { severity: warning, group: down }
            exp_annotations: { summary: Over 1% of calls for a lock in down time out or fail. }

  - name: a single event fires, and resolves after ten minutes
    interval: 1m
    input_series:
      - { series: 'leasehold_lost_total{group="a"}', values: 0x5 1x30 }
      - { series: 'leasehold_at_risk_total{group="b"}', values: 0x5 1x30 }
      - { series: 'leasehold_fence_rejected_total{group="c"}', values: 0x5 1x30 }
      - { series: 'leasehold_lost_total{group="restarted"}', values: 3x5 0x30 }
    alert_rule_test:
      - alertname: LeaseholdLockLost
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, group: a }
            exp_annotations: { summary: A lock in a ended before its release. }
      - alertname: LeaseholdRenewalsAtRisk
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: warning, group: b }
            exp_annotations: { summary: Half of a lease in b passed without a renewal. }
      - alertname: LeaseholdStaleWriteRefused
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: warning, group: c }
            exp_annotations: { summary: A fence refused a stale token of a lock in c. }
      - { alertname: LeaseholdLockLost, eval_time: 20m }
      - { alertname: LeaseholdRenewalsAtRisk, eval_time: 20m }
      - { alertname: LeaseholdStaleWriteRefused, eval_time: 20m }

  - name: a loss that only one scrape has shown
    interval: 1m
    input_series:
      - { series: 'leasehold_lost_total{group="brief"}', values: _x5 1 stale }
      - { series: 'leasehold_last_loss_timestamp_seconds{group="brief"}', values: _x5 290 stale }
      - { series: 'leasehold_last_loss_timestamp_seconds{group="never"}', values: 0x30 }
    alert_rule_test:
      - alertname: LeaseholdLockLost
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, group: brief }
            exp_annotations: { summary: A lock in brief ended before its release. }
      - { alertname: LeaseholdLockLost, eval_time: 16m }

  - name: engines that are down from the start
    interval: 1m
    input_series:
      - { series: 'leasehold_engine_failures_total{engine="down"}', values: 7+60x30 }
      - { series: 'leasehold_engine_failures_total{engine="restarted"}', values: 0x5 40x25 }
      - { series: 'leasehold_service_open_requests{instance="down"}', values: 0x30 }
      - { series: 'leasehold_service_open_requests{instance="fine"}', values: 0x30 }
      - { series: 'leasehold_service_holders{instance="fine",group="a"}', values: 0x30 }
    alert_rule_test:
      - alertname: LeaseholdEngineFailing
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, engine: down }
            exp_annotations: { summary: Connections or requests to the engine down keep failing. }
      - alertname: LeaseholdServiceCannotList
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, instance: down }
            exp_annotations: { summary: The lock service at down cannot list the locks of its engine. }

  - name: changes of leader
    interval: 1m
    input_series:
      - { series: 'leasehold_election_leader_changes_total{name="flaps",instance="a"}', values: 0x15 1+1x3 4x30 }
      - { series: 'leasehold_election_leader_changes_total{name="flaps",instance="b"}', values: 0x15 1+1x3 4x30 }
      - { series: 'leasehold_election_leader_changes_total{name="deployed",instance="a"}', values: 1x15 0x2 1x30 }
      - { series: 'leasehold_election_leader_changes_total{name="deployed",instance="b"}', values: 0x15 1x2 0x30 }
    alert_rule_test:
      - alertname: LeaseholdLeaderFlapping
        eval_time: 22m
        exp_alerts:
          - exp_labels: { severity: warning, name: flaps }
            exp_annotations: { summary: The election flaps has had over 5 new terms in 15 minutes. }
      - { alertname: LeaseholdLeaderFlapping, eval_time: 40m }

  - name: long holds
    interval: 1m
    input_series:
      - { series: 'leasehold_holds{group="stuck"}', values: 1x30 }
      - { series: 'leasehold_hold_duration_seconds_count{group="stuck",outcome="released"}', values: 0x30 }
      - { series: 'leasehold_holds{group="busy"}', values: 1x30 }
      - { series: 'leasehold_hold_duration_seconds_count{group="busy",outcome="lost"}', values: 0x30 }
      - { series: 'leasehold_hold_duration_seconds_count{group="busy",outcome="released"}', values: 0+7x18 134+7x10 }
      - { series: 'leasehold_hold_duration_seconds_bucket{group="busy",outcome="released",le="900"}', values: 0+7x30 }
      - { series: 'leasehold_holds{group="election"}', values: 1x30 }
      - { series: 'leasehold_leader{group="election",name="e"}', values: 1x30 }
      - { series: 'leasehold_hold_duration_seconds_count{group="election",outcome="released"}', values: 0x22 1x7 }
      - { series: 'leasehold_hold_duration_seconds_bucket{group="election",outcome="released",le="900"}', values: 0x30 }
    alert_rule_test:
      - { alertname: LeaseholdLongHold, eval_time: 14m }
      - alertname: LeaseholdLongHold
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, group: stuck }
            exp_annotations: { summary: A lock in stuck has been held for over 15 minutes. }
      - { alertname: LeaseholdLongHoldEnded, eval_time: 14m }
      - alertname: LeaseholdLongHoldEnded
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: info, group: busy }
            exp_annotations: { summary: A lock in busy was held for over 15 minutes. }

  - name: a daemon that was restarted, and a job on the same host
    interval: 1m
    input_series:
      - { series: 'leasehold_oldest_wait_age_seconds{group="a",textfile="job"}', values: 0+60x30 }
      - { series: 'leasehold_oldest_wait_age_seconds{group="a",textfile="daemon"}', values: 0+60x30 }
      - { series: 'leasehold_run_daemon{textfile="daemon"}', values: 1x1600 }
      - { series: 'leasehold_run_last_exit_code{textfile="daemon"}', values: 143x1600 }
      - { series: 'leasehold_run_last_end_timestamp_seconds{textfile="daemon"}', values: 1x1600 }
      - { series: 'leasehold_hold_duration_seconds_count{textfile="daemon"}', values: 0x17 1x5 }
      - { series: 'leasehold_hold_duration_seconds_bucket{textfile="daemon",le="900"}', values: 0x30 }
    alert_rule_test:
      - { alertname: LeaseholdLongWait, eval_time: 14m }
      - alertname: LeaseholdLongWait
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, group: a, textfile: job }
            exp_annotations: { summary: A caller has waited for a lock in a for over 15 minutes. }
      - { alertname: LeaseholdLongHoldEnded, eval_time: 20m }
      - { alertname: LeaseholdJobFailed, eval_time: 20m }
      - { alertname: LeaseholdJobOverdue, eval_time: 26h30m }

  - name: leaders
    interval: 1m
    input_series:
      - { series: 'leasehold_leader{name="none",instance="a"}', values: 1x5 0x10 }
      - { series: 'leasehold_leader{name="crashed",instance="a"}', values: 1x5 stale }
      - { series: 'leasehold_leader{name="two",instance="a"}', values: 1x15 }
      - { series: 'leasehold_leader{name="two",instance="b",engine="other"}', values: 0x5 1x10 }
      - { series: 'leasehold_leader{name="gap",instance="a"}', values: 1x5 0x10 }
      - { series: 'leasehold_leader{name="gap",instance="b"}', values: 0x6 1x9 }
      - { series: 'leasehold_leader{name="overlap",instance="a"}', values: 1x6 0x9 }
      - { series: 'leasehold_leader{name="overlap",instance="b"}', values: 0x5 1x10 }
    alert_rule_test:
      - { alertname: LeaseholdNoLeader, eval_time: 6m }
      - { alertname: LeaseholdTwoLeaders, eval_time: 6m }
      - alertname: LeaseholdNoLeader
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, name: none }
            exp_annotations: { summary: The election none has no leader. }
          - exp_labels: { severity: critical, name: crashed }
            exp_annotations: { summary: The election crashed has no leader. }
      - alertname: LeaseholdTwoLeaders
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, name: two }
            exp_annotations: { summary: The election two has more than one leader. }

  - name: jobs
    interval: 1m
    input_series:
      - { series: 'leasehold_run_last_exit_code{textfile="failed"}', values: 0x5 76x5 }
      - { series: 'leasehold_run_last_exit_code{textfile="busy"}', values: 75x10 }
      - { series: 'leasehold_hold_duration_seconds_count{textfile="busy"}', values: 0x10 }
      - { series: 'leasehold_run_last_exit_code{textfile="mail"}', values: 0x5 75x5 }
      - { series: 'leasehold_hold_duration_seconds_count{textfile="mail"}', values: 1x10 }
      - { series: 'leasehold_run_last_success_timestamp_seconds{textfile="stopped"}', values: 60x1600 }
      - { series: 'leasehold_run_last_end_timestamp_seconds{textfile="never"}', values: 0+60x1600 }
      - { series: 'leasehold_run_last_success_timestamp_seconds{textfile="shared",instance="a"}', values: 60x1600 }
      - { series: 'leasehold_run_last_success_timestamp_seconds{textfile="shared",instance="b"}', values: 0+60x1600 }
    alert_rule_test:
      - { alertname: LeaseholdJobFailed, eval_time: 5m }
      - alertname: LeaseholdJobFailed
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: warning, textfile: failed }
            exp_annotations: { summary: The last run of failed exited with 76. }
          - exp_labels: { severity: warning, textfile: mail }
            exp_annotations: { summary: The last run of mail exited with 75. }
      - { alertname: LeaseholdJobOverdue, eval_time: 24h }
      - alertname: LeaseholdJobOverdue
        eval_time: 26h30m
        exp_alerts:
          - exp_labels: { severity: warning, textfile: stopped }
            exp_annotations: { summary: No run of stopped has succeeded in time. }
          - exp_labels: { severity: warning, textfile: never }
            exp_annotations: { summary: No run of never has succeeded in time. }

  - name: schedules
    interval: 1m
    input_series:
      - { series: 'leasehold_service_job_overdue{name="stopped",instance="a"}', values: 0x5 1x5 }
      - { series: 'leasehold_service_job_overdue{name="stopped",instance="b"}', values: 0x5 1x5 }
      - { series: 'leasehold_service_job_overdue{name="late",instance="a"}', values: 0x7 1 0 0 }
    alert_rule_test:
      - { alertname: LeaseholdScheduleMissed, eval_time: 5m }
      - alertname: LeaseholdScheduleMissed
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, name: stopped }
            exp_annotations: { summary: The job stopped is overdue. }

  - name: a later success on another machine
    interval: 1m
    input_series:
      - { series: 'leasehold_run_last_exit_code{textfile="report",instance="a"}', values: 1x8 }
      - { series: 'leasehold_run_last_end_timestamp_seconds{textfile="report",instance="a"}', values: 50x8 }
      - { series: 'leasehold_run_last_success_timestamp_seconds{textfile="report",instance="a"}', values: 50x8 }
      - { series: 'leasehold_run_last_exit_code{textfile="report",instance="b"}', values: 0x8 }
      - { series: 'leasehold_run_last_success_timestamp_seconds{textfile="report",instance="b"}', values: 10x2 50x2 300x2 }
    alert_rule_test:
      - alertname: LeaseholdJobFailed
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, textfile: report, instance: a }
            exp_annotations: { summary: The last run of report exited with 1. }
      - { alertname: LeaseholdJobFailed, eval_time: 5m }
      - { alertname: LeaseholdJobFailed, eval_time: 8m }

  - name: a schedule with a gap of 30 hours, after another on machine b
    interval: 1m
    input_series:
      - { series: 'leasehold_run_last_success_timestamp_seconds{textfile="report",instance="a"}', values: 60x1900 }
      - { series: 'leasehold_run_next_success_timestamp_seconds{textfile="report",instance="a"}', values: 108000x1900 }
      - { series: 'leasehold_run_last_success_timestamp_seconds{textfile="report",instance="b"}', values: 30x1900 }
      - { series: 'leasehold_run_next_success_timestamp_seconds{textfile="report",instance="b"}', values: 900000x1900 }
    alert_rule_test:
      - { alertname: LeaseholdJobOverdue, eval_time: 30h30m }
      - alertname: LeaseholdJobOverdue
        eval_time: 31h30m
        exp_alerts:
          - exp_labels: { severity: warning, textfile: report }
            exp_annotations: { summary: No run of report has succeeded in time. }

  - name: failed and unchecked jobs
    interval: 1m
    input_series:
      - { series: 'leasehold_service_job_failed{name="broken"}', values: 1x10 0x5 }
      - { series: 'leasehold_service_job_failed{name="retried"}', values: 0x6 1x3 0x5 }
      - { series: 'leasehold_service_jobs_incomplete{instance="a"}', values: 0x2 1x15 }
    alert_rule_test:
      - alertname: LeaseholdLastRunFailed
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, name: broken }
            exp_annotations: { summary: The last run of the job broken has failed or died. }
      - { alertname: LeaseholdLastRunFailed, eval_time: 12m }
      - { alertname: LeaseholdJobsUnchecked, eval_time: 9m }
      - alertname: LeaseholdJobsUnchecked
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning }
            exp_annotations: { summary: The lock service cannot check all jobs. }
