# Run with: promtool test rules alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster raises no alert
    interval: 1m
    input_series:
      - {series: 'up{job="pinfold", peer="a", service="api-gateway"}', values: "1x1500"}
      - {series: 'pinfold_consensus_has_leader{peer="a"}', values: "1x1500"}
      - {series: 'pinfold_consensus_pins_lost{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_consensus_pins_under_replicated{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_consensus_pins_unavailable{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_consensus_pins_damaged{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_consensus_pins_badly_spread{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_consensus_content_backup_failures{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_consensus_content_backup_overdue{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_intact_backups{peer="a"}', values: "0x5 1x1500"}
      - {series: 'pinfold_consensus_repin_stopped{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_monitor_peers{peer="a", state="away"}', values: "0x1500"}
      - {series: 'pinfold_ipfs_up{peer="a"}', values: "1x1500"}
      - {series: 'pinfold_gateway_findings{peer="a", kind="voters", severity="advice"}', values: "1x1500"}
      - {series: 'pinfold_connector_disk_full{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_disk_failed{peer="a", folder="/a"}', values: "0x1500"}
      - {series: 'pinfold_disk_errors{peer="a", folder="/a"}', values: "4x1500"}
      - {series: 'pinfold_monitor_allocations_too_few_total{peer="a"}', values: "7x1500"}
      - {series: 'cluster_pins_pin_error{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_last_backup_timestamp_seconds{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_consensus_leader_changes_total{peer="a"}', values: "3x1500"}
      - {series: 'process_open_fds{job="pinfold", peer="a"}', values: "100x1500"}
      - {series: 'process_max_fds{job="pinfold", peer="a"}', values: "1000x1500"}
      # 30 days after the start of the test
      - {series: 'pinfold_gateway_certificate_expiry_timestamp_seconds{peer="a", section="api.restapi"}', values: "2592000x1500"}
    promql_expr_test:
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 25h, exp_samples: [{labels: "{}", value: 0}]}

  - name: problems that need action now raise critical alerts within minutes
    interval: 1m
    input_series:
      - {series: 'pinfold_consensus_has_leader{peer="a"}', values: "1 0x20"}
      - {series: 'pinfold_consensus_has_leader{peer="b"}', values: "1x20"}
      - {series: 'pinfold_consensus_pins_lost{peer="a"}', values: "3x20"}
      - {series: 'pinfold_consensus_pins_lost{peer="b"}', values: "2x20"}
      - {series: 'pinfold_consensus_repin_stopped{peer="b"}', values: "1x20"}
    promql_expr_test:
      - expr: 'count by (alertname, peer) (ALERTS{alertstate="firing", severity="critical"})'
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="PinfoldNoLeader", peer="a"}', value: 1}
          - {labels: '{alertname="PinfoldPinsLost"}', value: 1}
          - {labels: '{alertname="PinfoldRepinStopped"}', value: 1}
    alert_rule_test:
      - alertname: PinfoldPinsLost
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "3 pins are lost: no available peer has a complete copy"
              description: "Bring back a peer that had a copy, or upload the content again. `ctl health` names the pins."

  - name: a finding that all peers show raises one alert
    interval: 1m
    input_series:
      - {series: 'pinfold_gateway_findings{peer="a", kind="certificate", severity="risk"}', values: "1x20"}
      - {series: 'pinfold_gateway_findings{peer="b", kind="certificate", severity="risk"}', values: "1x20"}
    alert_rule_test:
      - alertname: PinfoldNeedsAttention
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, kind: certificate}
            exp_annotations:
              summary: "The cluster needs attention: certificate"
              description: "`ctl health` describes the problem, and says what to do."

  - name: a short outage of one service raises no alert, and a long one does
    interval: 1m
    input_series:
      - {series: 'up{job="pinfold", peer="a", service="monitor-svc"}', values: "0x3 1x20"}
      - {series: 'up{job="pinfold", peer="a", service="ipfs-connector"}', values: "0x20"}
    alert_rule_test:
      - {alertname: PinfoldServiceDown, eval_time: 4m, exp_alerts: []}
      - alertname: PinfoldServiceDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, job: pinfold, peer: a, service: ipfs-connector}
            exp_annotations:
              summary: "ipfs-connector of a does not respond"
              description: "Check its log. On the peer, `ctl health ready` shows which services work."

  - name: lasting problems of a peer raise warnings
    interval: 1m
    input_series:
      - {series: 'pinfold_consensus_pins_under_replicated{peer="a"}', values: "5x3000"}
      - {series: 'pinfold_monitor_peers{peer="a", state="away"}', values: "1x3000"}
      - {series: 'pinfold_consensus_pins_badly_spread{peer="a"}', values: "4x3000"}
      - {series: 'pinfold_consensus_content_backup_failures{peer="a"}', values: "1x3000"}
      - {series: 'pinfold_consensus_content_backup_overdue{peer="a"}', values: "1x3000"}
      - {series: 'pinfold_network_unreachable{peer="b"}', values: "1x3000"}
      - {series: 'pinfold_ipfs_up{peer="b"}', values: "0x3000"}
      - {series: 'pinfold_connector_disk_full{peer="b"}', values: "1x3000"}
      - {series: 'pinfold_monitor_allocations_too_few_total{peer="a"}', values: "0+1x3000"}
      - {series: 'cluster_pins_pin_error{peer="b"}', values: "2x3000"}
      - {series: 'pinfold_last_backup_timestamp_seconds{peer="b"}', values: "0x3000"}
      - {series: 'pinfold_consensus_leader_changes_total{peer="a"}', values: "0+1x3000"}
      - {series: 'process_open_fds{job="pinfold", peer="b", service="api-gateway"}', values: "900x3000"}
      - {series: 'process_max_fds{job="pinfold", peer="b", service="api-gateway"}', values: "1000x3000"}
      # One certificate expires 10 days after the start of the test, the other one after 30 days.
      - {series: 'pinfold_gateway_certificate_expiry_timestamp_seconds{peer="b", section="api.pinsvcapi"}', values: "864000x3000"}
      - {series: 'pinfold_gateway_certificate_expiry_timestamp_seconds{peer="b", section="api.restapi"}', values: "2592000x3000"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing", severity="warning"})'
        eval_time: 49h30m
        exp_samples:
          - {labels: '{alertname="PinfoldBackupOld"}', value: 1}
          - {labels: '{alertname="PinfoldCertificateExpires"}', value: 1}
          - {labels: '{alertname="PinfoldContentBackupFails"}', value: 1}
          - {labels: '{alertname="PinfoldContentBackupOld"}', value: 1}
          - {labels: '{alertname="PinfoldDiskFull"}', value: 1}
          - {labels: '{alertname="PinfoldIpfsDown"}', value: 1}
          - {labels: '{alertname="PinfoldLeaderChanges"}', value: 1}
          - {labels: '{alertname="PinfoldOpenFiles"}', value: 1}
          - {labels: '{alertname="PinfoldPeerAway"}', value: 1}
          - {labels: '{alertname="PinfoldPinsBadlySpread"}', value: 1}
          - {labels: '{alertname="PinfoldPinsFail"}', value: 1}
          - {labels: '{alertname="PinfoldPinsUnderReplicated"}', value: 1}
          - {labels: '{alertname="PinfoldTooFewPeers"}', value: 1}
          - {labels: '{alertname="PinfoldUnreachable"}', value: 1}
    alert_rule_test:
      - alertname: PinfoldCertificateExpires
        eval_time: 49h30m
        exp_alerts:
          - exp_labels: {severity: warning, peer: b, section: api.pinsvcapi}
            exp_annotations:
              summary: "The certificate for api.pinsvcapi on b expires in 7d 22h 30m 0s"
              description: "Renew the certificate. The peer loads the new files within seconds, without a restart."

  - name: a peer that has never made a backup raises a warning
    interval: 1m
    input_series:
      - {series: 'pinfold_intact_backups{peer="a"}', values: "0x90"}
    alert_rule_test:
      - alertname: PinfoldBackupOld
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: warning, peer: a}
            exp_annotations:
              summary: "a has no backup"
              description: "Check the log of consensus-svc, and run `ctl backup create`."

  - name: content that was never available is neither lost nor under-replicated, and damage has its own alert
    interval: 1m
    input_series:
      - {series: 'pinfold_consensus_pins_lost{peer="a"}', values: "0x1500"}
      - {series: 'pinfold_consensus_pins_under_replicated{peer="a"}', values: "2x1500"}
      - {series: 'pinfold_consensus_pins_unavailable{peer="a"}', values: "2x1500"}
      - {series: 'pinfold_consensus_pins_damaged{peer="a"}', values: "1x1500"}
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 24h30m
        exp_samples:
          - {labels: '{alertname="PinfoldPinsDamaged"}', value: 1}
          - {labels: '{alertname="PinfoldPinsUnavailable"}', value: 1}

  - name: repeated damage and late scrubbing raise alerts, but a single damaged block does not
    interval: 1m
    input_series:
      - {series: 'pinfold_blocks_damaged_total{peer="a"}', values: "0x90 1x120 2x120 3x200"}
      - {series: 'pinfold_blocks_damaged_total{peer="b"}', values: "0x90 1x440"}
      - {series: 'pinfold_scrub_delay_seconds{peer="a"}', values: "3600x530"}
      - {series: 'pinfold_scrub_delay_seconds{peer="b"}', values: "500000x530"}
    promql_expr_test:
      - expr: 'count by (alertname, peer) (ALERTS{alertstate="firing", alertname=~"Pinfold(DiskKeeps|Scrub).*"})'
        eval_time: 8h
        exp_samples:
          - {labels: '{alertname="PinfoldDiskKeepsFailing", peer="a"}', value: 1}
          - {labels: '{alertname="PinfoldScrubBehind", peer="b"}', value: 1}

  - name: an absent disk and a failed backup raise warnings that end with their causes
    interval: 1m
    input_series:
      - {series: 'pinfold_ipfs_up{peer="a"}', values: "0x20 1x20"}
      - {series: 'pinfold_consensus_content_backup_failures{peer="a"}', values: "1x20 0x20"}
    alert_rule_test:
      - alertname: PinfoldIpfsDown
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, peer: a}
            exp_annotations:
              summary: "The IPFS node of a does not respond"
              description: >-
                Start the node, or mount its disk: see `ctl doctor`. After an hour, its pins move to others.
    promql_expr_test:
      - expr: 'count by (alertname) (ALERTS{alertstate="firing"})'
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="PinfoldContentBackupFails"}', value: 1}
          - {labels: '{alertname="PinfoldIpfsDown"}', value: 1}
      - {expr: 'count(ALERTS) or vector(0)', eval_time: 25m, exp_samples: [{labels: "{}", value: 0}]}

  - name: a failed disk of several is named until it works again, but a disk that is mounted late is not
    interval: 1m
    input_series:
      - {series: 'pinfold_disk_failed{peer="a", folder="/dead"}', values: "1x20 0x20"}
      - {series: 'pinfold_disk_failed{peer="a", folder="/late"}', values: "1x2 0x38"}
    alert_rule_test:
      - {alertname: PinfoldDiskFailed, eval_time: 2m, exp_alerts: []}
      - alertname: PinfoldDiskFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: warning, peer: a, folder: /dead}
            exp_annotations:
              summary: "The disk /dead of a has failed or is absent"
              description: >-
                The peer goes on with its other disks. `ctl disks ls` shows the cause. Mount, replace or remove the disk.
      - {alertname: PinfoldDiskFailed, eval_time: 25m, exp_alerts: []}

  - name: errors that keep growing raise an alert, unless the disk has failed or has been replaced
    interval: 1m
    input_series:
      - {series: 'pinfold_disk_errors{peer="a", folder="/worn"}', values: "0x90 1x120 2x120 7x200"}
      - {series: 'pinfold_disk_errors{peer="a", folder="/once"}', values: "0x90 50x440"}
      - {series: 'pinfold_disk_errors{peer="a", folder="/restarted"}', values: "5x60 stale _x70 5x60 stale _x70 5x270"}
      - {series: 'pinfold_disk_errors{peer="a", folder="/replaced"}', values: "0x90 1x120 2x120 3x60 0x140"}
      - {series: 'pinfold_disk_errors{peer="a", folder="/dead"}', values: "0+1x530"}
      - {series: 'pinfold_disk_failed{peer="a", folder="/dead"}', values: "1x530"}
    alert_rule_test:
      - alertname: PinfoldDiskErrors
        eval_time: 8h
        exp_alerts:
          - exp_labels: {severity: warning, peer: a, folder: /worn}
            exp_annotations:
              summary: "The disk /worn of a keeps having errors, 7 so far"
              description: "Check the disk with `dmesg`. To replace it, run `ctl disks add` for a new disk, and then `ctl disks rm`."
