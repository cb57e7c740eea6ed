# Prometheus alert rules (`rule_files`). They expect the job `synod`, with one target per replica.
# docs/how-to/troubleshooting.md has a runbook entry for each alert.
groups:
  - name: synod
    rules:
      - alert: SynodUnavailable
        expr: sum by (job) (synod_ready{job="synod"}) == 0 or sum by (job) (up{job="synod"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No replica is serving.
          description: >-
            Writes and linearizable reads fail. `synod status` gives the reason for each replica. Bring up a majority.
      - alert: SynodReplicaDown
        expr: up{job="synod"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          description: Restart it. If its disk is lost, use `synod member replace`.
      - alert: SynodReplicaNotReady
        expr: synod_ready{job="synod"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running but not serving."
          description: The field `problem` of `synod status` says why.
      - alert: SynodNoFailureLeft
        expr: >-
          sum by (job) (synod_ready{job="synod"} or 0 * up{job="synod"})
          == floor(count by (job) (up{job="synod"}) / 2) + 1
          and count by (job) (up{job="synod"}) > 2
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Only a bare majority of the replicas is serving; one more failure stops the cluster.
          description: Bring the others back, or replace them.
      - alert: SynodNoRoom
        expr: synod_resting{job="synod"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is paused because its disk is nearly full."
          description: Free space, or delete and compact. It resumes automatically.
      - alert: SynodWritesRefused
        expr: max by (job) (synod_health{job="synod", check="writes"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The store refuses writes, for lack of disk space or because the alarm NOSPACE is raised.
          description: "`synod status` says which. Free space, or delete and compact; or run `etcdctl alarm disarm`."
      - alert: SynodQuotaNearlyFull
        expr: >-
          max by (job, prefix) (synod_quota_used_bytes{job="synod"} / (synod_quota_limit_bytes{job="synod"} > 0)) > 0.8
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: 'The quota of {{ or $labels.prefix "the whole store" }} is {{ $value | humanizePercentage }} full.'
          description: "`synod usage` shows what takes the space. Delete data, or raise it with `synod quota set`."
      - alert: SynodWentBack
        expr: max by (job) (synod_members_to_replace{job="synod"}) > 0
        labels: { severity: critical }
        annotations:
          summary: A member's data was rolled back to an older copy, so it is excluded.
          description: "`synod status` names it. Use `synod member replace`."
      - alert: SynodDamaged
        expr: synod_damaged{job="synod"} > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} may have corrupt data and has stopped serving."
          description: Its log and `synod status` say whether to start it again or to replace it.
      - alert: SynodReplicasDiffer
        expr: max by (job) (synod_replicas_differing{job="synod"}) > 0
        labels: { severity: critical }
        annotations:
          summary: Replicas hold different data.
          description: "`synod status` says which differ, and from which revision; `synod verify` checks again."
      - alert: SynodLeaderChanges
        expr: max by (job) (increase(synod_leader_changes_total{job="synod"}[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: The leader changes frequently.
          description: Look for an overloaded machine, a slow disk or a flaky link; each change stalls writes.
      - alert: SynodSlowDisk
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(synod_sync_seconds_bucket{job="synod"}[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The 99th percentile commit latency on {{ $labels.instance }} exceeds half a second.
          description: Every write waits for the disks of a majority.
      - alert: SynodEventLoopLag
        expr: >-
          histogram_quantile(0.99, sum by (le, instance) (rate(synod_event_loop_lag_seconds_bucket{job="synod"}[5m])))
          > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The event loop of {{ $labels.instance }} is often blocked for more than 100 ms.
          description: Heartbeats are late. The replica's log names a request that overran; otherwise look at CPU and disk.
      - alert: SynodBehind
        expr: scalar(max(synod_applied{job="synod"})) - synod_applied{job="synod"} > 100000
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} positions behind."
          description: It is not catching up, so it cannot cover for another replica's failure.
      - alert: SynodRefuses
        expr: >-
          sum by (job) (rate(synod_operations_refused_total{job="synod"}[5m]))
          > 0.05 * sum by (job) (rate(synod_operations_proposed_total{job="synod"}[5m])) + 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 5 % of operations are rejected.
          description: The lines `requests refused` in the replicas' logs name the clients and the limit.
      - alert: SynodSyncStalled
        expr: synod_health{job="synod", check="sync_stall"} > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Disk syncs on {{ $labels.instance }} hang, or take more than a second.
          description: Check its disk. If that does not recover, use `synod member replace`.
      - alert: SynodLowDiskSpace
        expr: synod_health{job="synod", check="free_space"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The disk of {{ $labels.instance }} is nearly full.
          description: Free space, or delete and compact, before the replica pauses.
      - alert: SynodLeasesRunningOut
        expr: max by (job) (synod_leases{job="synod"}) > 80000
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: More than 80,000 of the cluster's 100,000 leases are in use.
          description: At the limit, no lock can be taken. Shorten the TTLs of expiring keys, or let keys share a lease.
      - alert: SynodDiskTooSmall
        expr: synod_disk_free_bytes{job="synod"} < 2 * synod_state_bytes{job="synod"}
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less free space than twice its data."
          description: It cannot merge all its layers, so deleted data may stay. Enlarge the disk, or move a team.
      - alert: SynodApplyLag
        expr: synod_health{job="synod", check="apply_lag"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Decided commands wait more than five seconds on {{ $labels.instance }}.
          description: Its reads and watches are late. Look at its CPU and disk, and for large deletes.
      - alert: SynodTokenFileUnreadable
        expr: synod_health{job="synod", check="tokens"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The token file of {{ $labels.instance }} cannot be reloaded.
          description: Removed tokens stay valid, and a restart would fail. Fix the file that `synod status` names.
      - alert: SynodCertificateExpiring
        expr: synod_health{job="synod", check="certificate_expiry"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A certificate of {{ $labels.instance }} expires soon.
          description: Replace the file that `synod status` names. No restart is needed.
      - alert: SynodCertificateInvalid
        expr: synod_health{job="synod", check="certificate"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A certificate of {{ $labels.instance }} is expired, not yet valid or unusable.
          description: New connections may fail. Replace the file that its log names.
      - alert: SynodPeerUnreachable
        expr: synod_health{job="synod", check="peers"} > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: A peer is unreachable from {{ $labels.instance }}.
          description: See `synod status` for the peer and the reason.
      - alert: SynodLeaderOutsideRegion
        expr: synod_health{job="synod", check="leader_region"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The leader {{ $labels.instance }} is outside the preferred region.
          description: See `synod status` for what keeps the replicas there from leading.
      - alert: SynodTimeoutsUnusual
        expr: synod_health{job="synod", check="timeouts"} > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The protocol timeouts of {{ $labels.instance }} are very long, or overridden.
          description: Store suitable ones with `synod protocol switch`, then remove any overrides.
      - alert: SynodBackupOld
        expr: time() - max by (job) (synod_backup_timestamp_seconds{job="synod"}) > 2 * 3600
        for: 90m
        labels: { severity: warning }
        annotations:
          summary: No backup has completed for hours, or ever.
          description: See the log of synod-backup.service or of the CronJob synod-backup.
      - alert: SynodBackupDamaged
        expr: max by (job) (synod_health{job="synod", check="backup_files"}) > 0
        labels: { severity: critical }
        annotations:
          summary: The backup has damaged files, and no intact originals to replace them from.
          description: The log of the last backup names them.
      # A rehearsal that may not write to the backup cannot note its failure there. The series of the chart's CronJob
      # show that, if kube-state-metrics is scraped.
      - alert: SynodRehearsalFailed
        expr: >-
          max(synod_health{job="synod", check="rehearsal"}
          or (kube_cronjob_status_last_schedule_time{cronjob=~".*synod.*-rehearsal"}
          unless kube_cronjob_status_last_schedule_time <= kube_cronjob_status_last_successful_time
          unless kube_cronjob_status_active > 0)) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The last rehearsal of a restore has failed.
          description: Its log names the remedy. Apply that, and rehearse again.
      - alert: SynodAliasDiffersFromPin
        expr: max by (job) (synod_health{job="synod", check="pins"}) > 0
        labels: { severity: critical }
        annotations:
          summary: A protected alias or stage differs from its pin.
          description: The log of the last backup names it, with the commands that correct it.
      - alert: SynodComparisonFailed
        expr: max by (job) (synod_health{job="synod", check="comparison"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The periodic comparison of the replicas fails, so a difference would go unnoticed.
          description: "`synod status` says why, and `synod verify` tries again."
  # These need no particular job, except that a console must once have been scraped to be missed.
  - name: synod-console
    rules:
      - alert: SynodConsoleUnavailable
        expr: >-
          max by (job) (synod_console_ready) == 0
          or (max by (job) (max_over_time(synod_console_ready[1h])) unless on (job) synod_console_ready)
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: No console is ready.
          description: Browsers and MLflow's clients fail. Read `/ready` and the log of a console.
      - alert: SynodConsoleNotReady
        expr: >-
          synod_console_ready == 0
          or (up == 0 and on (job, instance) max_over_time(synod_console_ready[1h]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The console {{ $labels.instance }} is down or not ready.
          description: Read its `/ready` and its log.
      - alert: SynodConsoleArtifactsUnreachable
        expr: synod_console_check_passing{check="artifacts"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The console {{ $labels.instance }} cannot reach the artifact root.
          description: Uploads and downloads fail. Its log has the storage's error.
      - alert: SynodConsoleErrors
        expr: >-
          sum by (job) (rate(synod_console_requests_total{status=~"5..", status!="501", route!="/ready"}[5m]))
          > 0.05 * sum by (job) (rate(synod_console_requests_total{route!~"/health|/ready|/live.json"}[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than 5 % of the consoles' requests fail.
          description: Group `synod_console_requests_total` by route and status, and read the consoles' logs.
      - alert: SynodConsoleSlow
        expr: >-
          histogram_quantile(0.95, sum by (job, le) (rate(synod_console_request_seconds_bucket{method!="PUT",
          route!~"/health|/ready|/live.json"}[5m]))) > 2.5
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: More than 5 % of the consoles' responses take over 2.5 s to begin.
          description: Group `synod_console_request_seconds` by route. Add consoles if their CPUs are busy.
      - alert: SynodConsoleCertificateExpiring
        expr: synod_console_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires within a week, or is unusable.
          description: Replace its files. The console needs no restart.
