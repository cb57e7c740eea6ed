# promtool test rules: three replicas, of which one dies and another fills its disk.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: up{job="synod", instance="1"}
        values: 1x60
      - series: up{job="synod", instance="2"}
        values: 1x60
      - series: up{job="synod", instance="3"}
        values: 1x9 0x50
      - series: synod_ready{job="synod", instance="1"}
        values: 1x60
      - series: synod_ready{job="synod", instance="2"}
        values: 1x30 0x30
      - series: synod_ready{job="synod", instance="3"}
        values: 1x9 _x50
      - series: synod_resting{job="synod", instance="1"}
        values: 0x60
      - series: synod_resting{job="synod", instance="2"}
        values: 0x30 1x30
    alert_rule_test:
      - { eval_time: 8m, alertname: SynodReplicaDown, exp_alerts: [] }
      - { eval_time: 8m, alertname: SynodNoFailureLeft, exp_alerts: [] }
      - { eval_time: 30m, alertname: SynodUnavailable, exp_alerts: [] }
      - { eval_time: 30m, alertname: SynodNoRoom, exp_alerts: [] }
      - eval_time: 20m
        alertname: SynodReplicaDown
        exp_alerts:
          - exp_labels: { severity: warning, job: synod, instance: "3" }
            exp_annotations:
              summary: 3 does not answer.
              description: Restart it. If its disk is lost, use `synod member replace`.
      - eval_time: 20m
        alertname: SynodNoFailureLeft
        exp_alerts:
          - exp_labels: { severity: critical, job: synod }
            exp_annotations:
              summary: Only a bare majority of the replicas is serving; one more failure stops the cluster.
              description: Bring the others back, or replace them.
      - eval_time: 32m
        alertname: SynodNoRoom
        exp_alerts:
          - exp_labels: { severity: critical, job: synod, instance: "2" }
            exp_annotations:
              summary: 2 is paused because its disk is nearly full.
              description: Free space, or delete and compact. It resumes automatically.
  - interval: 1m
    input_series:
      - series: synod_health{job="synod", instance="1", check="certificate_expiry"}
        values: 0x9 1x30
    alert_rule_test:
      - { eval_time: 8m, alertname: SynodCertificateExpiring, exp_alerts: [] }
      - { eval_time: 30m, alertname: SynodCertificateInvalid, exp_alerts: [] }
      - eval_time: 30m
        alertname: SynodCertificateExpiring
        exp_alerts:
          - exp_labels: { severity: warning, job: synod, instance: "1", check: certificate_expiry }
            exp_annotations:
              summary: A certificate of 1 expires soon.
              description: Replace the file that `synod status` names. No restart is needed.
  - interval: 1m # only the leader refuses writes
    input_series:
      - { series: 'synod_health{job="synod", instance="1", check="writes"}', values: 0x9 1x30 }
      - { series: 'synod_health{job="synod", instance="2", check="writes"}', values: 0x40 }
    alert_rule_test:
      - { eval_time: 8m, alertname: SynodWritesRefused, exp_alerts: [] }
      - eval_time: 12m
        alertname: SynodWritesRefused
        exp_alerts:
          - exp_labels: { severity: critical, job: synod }
            exp_annotations:
              summary: The store refuses writes, for lack of disk space or because the alarm NOSPACE is raised.
              description: "`synod status` says which. Free space, or delete and compact; or run `etcdctl alarm disarm`."
  - interval: 1m # the whole store nears its quota, a team stays below its own, and a prefix is frozen
    input_series:
      - { series: 'synod_quota_used_bytes{job="synod", instance="1"}', values: 70+1x20 }
      - { series: 'synod_quota_limit_bytes{job="synod", instance="1"}', values: 100x20 }
      - { series: 'synod_quota_used_bytes{job="synod", instance="1", prefix="teams/a/"}', values: 8x20 }
      - { series: 'synod_quota_limit_bytes{job="synod", instance="1", prefix="teams/a/"}', values: 10x20 }
      - { series: 'synod_quota_used_bytes{job="synod", instance="1", prefix="old/"}', values: 8x20 }
      - { series: 'synod_quota_limit_bytes{job="synod", instance="1", prefix="old/"}', values: 0x20 }
    alert_rule_test:
      - { eval_time: 10m, alertname: SynodQuotaNearlyFull, exp_alerts: [] }
      - eval_time: 15m
        alertname: SynodQuotaNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, job: synod }
            exp_annotations:
              summary: The quota of the whole store is 85% full.
              description: "`synod usage` shows what takes the space. Delete data, or raise it with `synod quota set`."
  - interval: 1m # one replica has outgrown its disk; the other only writes a merged layer for a while
    input_series:
      - { series: 'synod_state_bytes{job="synod", instance="1"}', values: 7x90 }
      - { series: 'synod_disk_free_bytes{job="synod", instance="1"}', values: 13x90 }
      - { series: 'synod_state_bytes{job="synod", instance="2"}', values: 6x90 }
      - { series: 'synod_disk_free_bytes{job="synod", instance="2"}', values: 14x60 8x30 }
    alert_rule_test:
      - eval_time: 80m
        alertname: SynodDiskTooSmall
        exp_alerts:
          - exp_labels: { severity: warning, job: synod, instance: "1" }
            exp_annotations:
              summary: 1 has less free space than twice its data.
              description: It cannot merge all its layers, so deleted data may stay. Enlarge the disk, or move a team.
  - interval: 1m # the leases grow by 10,000 a minute
    input_series:
      - { series: 'synod_leases{job="synod", instance="1"}', values: 0+10000x9 90000x5 }
    alert_rule_test:
      - { eval_time: 8m, alertname: SynodLeasesRunningOut, exp_alerts: [] }
      - eval_time: 11m
        alertname: SynodLeasesRunningOut
        exp_alerts:
          - exp_labels: { severity: warning, job: synod }
            exp_annotations:
              summary: More than 80,000 of the cluster's 100,000 leases are in use.
              description: At the limit, no lock can be taken. Shorten the TTLs of expiring keys, or let keys share a lease.
  - interval: 1m # a new member has seen no backup; the last one completes after two hours
    input_series:
      - series: synod_backup_timestamp_seconds{job="synod", instance="1"}
        values: 0x119 7200x300
      - series: synod_backup_timestamp_seconds{job="synod", instance="2"}
        values: 0x420
    alert_rule_test:
      - { eval_time: 5h, alertname: SynodBackupOld, exp_alerts: [] }
      - eval_time: 6h
        alertname: SynodBackupOld
        exp_alerts:
          - exp_labels: { severity: warning, job: synod }
            exp_annotations:
              summary: No backup has completed for hours, or ever.
              description: See the log of synod-backup.service or of the CronJob synod-backup.
  - interval: 1m # a backup reports its findings after 10 minutes, and one replica fails to compare twice
    input_series:
      - { series: 'synod_health{job="synod", instance="1", check="backup_files"}', values: 0x9 1x30 }
      - { series: 'synod_health{job="synod", instance="1", check="rehearsal"}', values: 0x9 1x30 }
      - { series: 'synod_health{job="synod", instance="1", check="pins"}', values: 0x9 1x30 }
      - { series: 'synod_health{job="synod", instance="1", check="comparison"}', values: 1x4 0x4 1x30 }
    alert_rule_test:
      - { eval_time: 9m, alertname: SynodBackupDamaged, exp_alerts: [] }
      - { eval_time: 9m, alertname: SynodRehearsalFailed, exp_alerts: [] }
      - { eval_time: 9m, alertname: SynodAliasDiffersFromPin, exp_alerts: [] }
      - { eval_time: 20m, alertname: SynodComparisonFailed, exp_alerts: [] }
    promql_expr_test:
      - eval_time: 30m
        expr: count(ALERTS{alertstate="firing", alertname=~"Synod(BackupDamaged|RehearsalFailed|AliasDiffersFromPin|ComparisonFailed)"})
        exp_samples: [{ labels: "{}", value: 4 }]
  - interval: 1m # a rehearsal that cannot write runs from minute 10 to 30 and fails; another succeeds at minute 50
    input_series:
      - { series: 'kube_cronjob_status_last_schedule_time{cronjob="synod-rehearsal"}', values: 1x9 600x60 }
      - { series: 'kube_cronjob_status_last_successful_time{cronjob="synod-rehearsal"}', values: 2x49 3000x20 }
      - { series: 'kube_cronjob_status_active{cronjob="synod-rehearsal"}', values: 0x9 1x19 0x40 }
    alert_rule_test:
      - { eval_time: 29m, alertname: SynodRehearsalFailed, exp_alerts: [] }
      - eval_time: 40m
        alertname: SynodRehearsalFailed
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: The last rehearsal of a restore has failed.
              description: Its log names the remedy. Apply that, and rehearse again.
      - { eval_time: 55m, alertname: SynodRehearsalFailed, exp_alerts: [] }
  # Two consoles, which die one after the other. Before that, a tenth of one's requests fail.
  - interval: 1m
    input_series:
      - { series: 'up{job="web", instance="1"}', values: 1x19 0x40 }
      - { series: 'up{job="web", instance="2"}', values: 1x39 0x20 }
      - { series: 'synod_console_ready{job="web", instance="1"}', values: 1x19 stale }
      - { series: 'synod_console_ready{job="web", instance="2"}', values: 1x39 stale }
      - { series: 'synod_console_requests_total{job="web", route="/runs", status="200"}', values: 0+90x39 }
      - { series: 'synod_console_requests_total{job="web", route="/runs", status="503"}', values: 0x19 10+10x19 }
    alert_rule_test:
      - { eval_time: 19m, alertname: SynodConsoleErrors, exp_alerts: [] }
      - { eval_time: 19m, alertname: SynodConsoleNotReady, exp_alerts: [] }
      - { eval_time: 39m, alertname: SynodConsoleUnavailable, exp_alerts: [] }
      - eval_time: 39m
        alertname: SynodConsoleErrors
        exp_alerts:
          - exp_labels: { job: web, severity: warning }
            exp_annotations:
              summary: More than 5 % of the consoles' requests fail.
              description: Group `synod_console_requests_total` by route and status, and read the consoles' logs.
      - eval_time: 39m
        alertname: SynodConsoleNotReady
        exp_alerts:
          - exp_labels: { job: web, instance: "1", severity: warning }
            exp_annotations:
              summary: The console 1 is down or not ready.
              description: Read its `/ready` and its log.
      - eval_time: 45m
        alertname: SynodConsoleUnavailable
        exp_alerts:
          - exp_labels: { job: web, severity: critical }
            exp_annotations:
              summary: No console is ready.
              description: Browsers and MLflow's clients fail. Read `/ready` and the log of a console.
