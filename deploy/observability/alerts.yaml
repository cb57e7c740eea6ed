# When a person should look at a cluster, for Prometheus (`rule_files`). The job is `synod`, a target each replica.
groups:
  - name: synod
    rules:
      - alert: SynodUnavailable
        expr: sum by (job) (synod_ready{job="synod"}) == 0 or sum by (job) (up{job="synod"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: No replica serves.
          description: >-
            Writes and linearizable reads fail. `synod status` says of each replica why; bring up as many as make a
            majority.
      - alert: SynodReplicaDown
        expr: up{job="synod"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          description: Start it again. If its disk is lost, `synod member replace` puts a new replica in its place.
      - alert: SynodReplicaNotReady
        expr: synod_ready{job="synod"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} runs and does not serve."
          description: The field `problem` of `synod status` says why.
      - alert: SynodNoFailureLeft
        expr: >-
          sum by (job) (synod_ready{job="synod"} or 0 * up{job="synod"})
          == floor(count by (job) (up{job="synod"}) / 2) + 1
          and count by (job) (up{job="synod"}) > 2
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Just a majority of the replicas serves, and the next failure stops the cluster.
          description: Bring the others back, or replace them.
      - alert: SynodNoRoom
        expr: synod_resting{job="synod"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} takes part in nothing for want of room on its disk."
          description: Free space, or delete and compact. It goes on by itself.
      - alert: SynodWentBack
        expr: max by (job) (synod_members_to_replace{job="synod"}) > 0
        labels: { severity: critical }
        annotations:
          summary: The data of a member went back to an older copy, so it takes part in nothing.
          description: "`synod status` names it; `synod member replace` puts a new replica in its place."
      - alert: SynodDamaged
        expr: synod_damaged{job="synod"} > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot vouch for its data, and serves nobody."
          description: Its log and `synod status` say whether to start it again or to replace it.
      - alert: SynodReplicasDiffer
        expr: max by (job) (synod_replicas_differing{job="synod"}) > 0
        labels: { severity: critical }
        annotations:
          summary: Replicas hold different data.
          description: "`synod status` says who differs, and from which revision on; `synod verify` looks again."
      - alert: SynodLeaderChanges
        expr: max by (job) (increase(synod_leader_changes_total{job="synod"}[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: Leadership moves again and again.
          description: Look for an overloaded machine, a slow disk or a flaky link; writes stand still each time.
      - alert: SynodSlowDisk
        expr: histogram_quantile(0.99, sum by (le, instance) (rate(synod_sync_seconds_bucket{job="synod"}[5m]))) > 0.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: One in a hundred commits on {{ $labels.instance }} takes more than half a second.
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
          description: It does not catch up, so it makes up for no failure of another.
      - alert: SynodRefuses
        expr: >-
          sum by (job) (rate(synod_operations_refused_total{job="synod"}[5m]))
          > 0.05 * sum by (job) (rate(synod_operations_proposed_total{job="synod"}[5m])) + 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: More than one in twenty operations is refused.
          description: Queues are full, or a disk nearly is; the replicas' logs and `synod status` say which.
