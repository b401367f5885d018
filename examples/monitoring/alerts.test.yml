# Tests of the alert rules. Run them with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
tests:
  - name: one voter of three fails, and later the quorum
    interval: 1m
    input_series:
      - { series: 'midonet_cluster_voters{instance="h1"}', values: '3x30' }
      - { series: 'midonet_cluster_voters_working{instance="h1"}', values: '3x9 2x9 0x10' }
      - { series: 'midonet_cluster_quorum{instance="h1"}', values: '1x19 0x10' }
    alert_rule_test:
      - { eval_time: 14m, alertname: MidonetVoterDown }
      - { eval_time: 19m, alertname: MidonetNoQuorum }
      - eval_time: 16m
        alertname: MidonetVoterDown
        exp_alerts:
          - exp_labels: { instance: h1, severity: warning }
            exp_annotations: { summary: 'h1 misses 1 of the voters; run midonet cluster status there.' }
      - { eval_time: 28m, alertname: MidonetVoterDown }
      - eval_time: 22m
        alertname: MidonetNoQuorum
        exp_alerts:
          - exp_labels: { instance: h1, severity: critical }
            exp_annotations:
              summary: 'h1 reaches no quorum, so no container can start there; run midonet cluster status.'
  - name: one voter takes its hourly snapshots, and the other has stopped
    interval: 1m
    input_series:
      - series: 'midonet_cluster_snapshot_age_seconds{instance="h1"}'
        values: '0+60x59 0+60x59 0+60x59 0+60x59'
      - { series: 'midonet_cluster_snapshot_age_seconds{instance="h2"}', values: '0+60x239' }
    alert_rule_test:
      - { eval_time: 3h, alertname: MidonetSnapshotOld }
      - eval_time: 3h20m
        alertname: MidonetSnapshotOld
        exp_alerts:
          - exp_labels: { instance: h2, severity: warning }
            exp_annotations:
              summary: 'The voter h2 has taken no snapshot for three hours; run midonet status there.'
  - name: the first denial of a connection, a later one, and a denied lookup
    interval: 1m
    input_series:
      - series: 'midonet_refused_packets_total{instance="h1",network="shop",group="org.midonet.egress",verdict="refused"}'
        values: '_x20 1x19 2x59'
      - series: 'midonet_container_refused_lookups_total{instance="h1",network="wiki",name="a.example",verdict="refused"}'
        values: '_x70 2x29'
    alert_rule_test:
      - { eval_time: 19m, alertname: MidonetDenied }
      - eval_time: 21m
        alertname: MidonetDenied
        exp_alerts: &shop
          - exp_labels: { instance: h1, network: shop, severity: warning }
            exp_annotations: { summary: 'Network shop has new denials; run midonet flows --denied on h1.' }
      - { eval_time: 35m, alertname: MidonetDenied }
      - { eval_time: 41m, alertname: MidonetDenied, exp_alerts: *shop }
      - { eval_time: 60m, alertname: MidonetDenied }
      - eval_time: 71m
        alertname: MidonetDenied
        exp_alerts:
          - exp_labels: { instance: h1, network: wiki, severity: warning }
            exp_annotations: { summary: 'Network wiki has new denials; run midonet flows --denied on h1.' }
      - { eval_time: 90m, alertname: MidonetDenied }
  - name: an application starts, with packets to a stopped server, incidental lookups and an observed service
    interval: 1m
    input_series:
      - series: 'midonet_refused_packets_total{instance="h1",network="shop",group="",verdict="refused"}'
        values: '_x5 1+1x10'
      - series: 'midonet_refused_packets_total{instance="h1",network="shop",group="org.midonet.egress",verdict="observed"}'
        values: '_x5 1+1x10'
      - series: 'midonet_container_refused_lookups_total{instance="h1",network="shop",name="",verdict="refused"}'
        values: '_x5 1+1x10'
      - series: 'midonet_container_refused_lookups_total{instance="h1",name="1.0.1.10.in-addr.arpa",verdict="refused"}'
        values: '_x5 1+1x10'
    alert_rule_test:
      - { eval_time: 6m, alertname: MidonetDenied }
      - { eval_time: 15m, alertname: MidonetDenied }
