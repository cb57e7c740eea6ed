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
