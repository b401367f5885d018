# Alert rules for Prometheus; docs/how-to/monitoring.md has the scrape job that they expect.
groups:
  - name: midonet
    rules:
      - alert: MidonetAgentDown
        expr: up{job="midonet"} == 0 or midonet_ready == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'The agent on {{ $labels.instance }} is down or not ready, so new flows are not forwarded.'
      - alert: MidonetProblem
        expr: midonet_problems > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Run midonet status on {{ $labels.instance }}.'
      - alert: MidonetStoreDown
        expr: midonet_store_up == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} cannot use its store; run midonet status there.'
      - alert: MidonetNoQuorum
        expr: midonet_cluster_quorum == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: '{{ $labels.instance }} reaches no quorum, so no container can start there; run midonet cluster status.'
      - alert: MidonetVoterDown
        expr: midonet_cluster_voters - midonet_cluster_voters_working > 0 and midonet_cluster_quorum == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} misses {{ $value }} of the voters; run midonet cluster status there.'
      - alert: MidonetSnapshotOld
        expr: midonet_cluster_snapshot_age_seconds > 3 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The voter {{ $labels.instance }} has taken no snapshot for three hours; run midonet status there.'
      - alert: MidonetTunnelDown
        expr: midonet_tunnel_up == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'The tunnel from {{ $labels.from }} to {{ $labels.to }} is down; check the firewalls between them.'
      - alert: MidonetPeerNotEncrypted
        expr: midonet_peer_encrypted == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.from }} has no encrypted tunnel to {{ $labels.to }}; run midonet status on both.'
      - alert: MidonetFlowsNearLimit
        expr: midonet_flows / midonet_flows_limit > 0.9
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: '{{ $labels.instance }} is close to its flow limit; midonet flows lists the traffic.'
      - alert: MidonetConnectionsNearLimit
        expr: midonet_connections / midonet_connections_limit > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Raise MIDONET_CONNECTION_LIMIT on {{ $labels.instance }}.'
      - alert: MidonetUpcallsLost
        expr: rate(midonet_upcalls_lost_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'The agent on {{ $labels.instance }} receives more upcalls than it can process.'
      # A series appears with its first denial, which increase() cannot see. A drop that no rule has caused has no
      # group, and a lookup that the C library has made up or reversed says nothing about the application.
      - alert: MidonetDenied
        expr: |
          count by (instance, network) (
            increase(midonet_refused_packets_total{verdict="refused", group!=""}[10m]) > 0
            or (
              midonet_refused_packets_total{verdict="refused", group!=""}
              unless midonet_refused_packets_total offset 10m
            )
            or increase(midonet_container_refused_lookups_total{verdict="refused", name!~"|.*[.]arpa"}[10m]) > 0
            or (
              midonet_container_refused_lookups_total{verdict="refused", name!~"|.*[.]arpa"}
              unless midonet_container_refused_lookups_total offset 10m
            )
          )
        labels: { severity: warning }
        annotations:
          summary: 'Network {{ $labels.network }} has new denials; run midonet flows --denied on {{ $labels.instance }}.'
      - alert: MidonetSubnetFull
        expr: min by (network, subnet) (midonet_free_addresses) < 3
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: 'Network {{ $labels.network }} has {{ $value }} addresses left.'
      - alert: MidonetBgpSessionDown
        expr: midonet_bgp_session_up == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: 'Router {{ $labels.router }} has no session with {{ $labels.peer }}.'
      - alert: MidonetPoolMemberUnhealthy
        expr: max by (pool) (midonet_pool_members{state="inactive"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: 'Pool {{ $labels.pool }} has members that fail their health check.'
      - alert: MidonetSwitchDisconnected
        expr: max by (switch) (midonet_switch_connected) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: 'No host controls switch {{ $labels.switch }}, so it is not updated with new containers.'
