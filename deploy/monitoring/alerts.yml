# "critical" needs action now, "warning" within a day.
groups:
  - name: pinfold
    rules:
      # Covers everything that `ctl health` reports. The other rules add details, and problems that only trends show.
      - alert: PinfoldNeedsAttention
        expr: max by (kind) (pinfold_gateway_findings{severity!="advice"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The cluster needs attention: {{ $labels.kind }}"
          description: "`ctl health` describes the problem, and says what to do."

      - alert: PinfoldNoLeader
        expr: pinfold_consensus_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.peer }} has no leader, so it refuses changes"
          description: "A majority of the peers is down or unreachable. Start them again. `ctl health` lists their problems."

      - alert: PinfoldLeaderChanges
        expr: max(increase(pinfold_consensus_leader_changes_total[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "The leader has changed {{ $value | humanize }} times in half an hour"
          description: "The network between the peers or the disks are too slow. Requests wait during each election."

      - alert: PinfoldPinsLost
        expr: max(pinfold_consensus_pins_lost) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} pins are lost: no available peer has a complete copy"
          description: "Bring back a peer that had a copy, or upload the content again. `ctl health` names the pins."

      - alert: PinfoldPinsDamaged
        expr: max(pinfold_consensus_pins_damaged) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} pins have a damaged copy that is not repaired yet"
          description: "`ctl health` names the pins, and `ctl pin explain <cid>` the peer. Check the disk of this peer."

      - alert: PinfoldDiskKeepsFailing
        # Damage was found in at least three different hours of the last week.
        expr: count_over_time((increase(pinfold_blocks_damaged_total[1h]) > 0)[7d:1h]) >= 3
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.peer }} keeps damaging blocks"
          description: >-
            Check the disk. To replace it, move its content away with `ctl peers drain`, or with `ctl disks rm` if the
            peer has several disks.

      # Only for one of several disks. Without its only disk, or that of its index, a peer raises PinfoldIpfsDown.
      - alert: PinfoldDiskFailed
        expr: pinfold_disk_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk {{ $labels.folder }} of {{ $labels.peer }} has failed or is absent"
          description: "The peer goes on with its other disks. `ctl disks ls` shows the cause. Mount, replace or remove the disk."

      - alert: PinfoldDiskErrors
        # The errors grew in at least three different hours of the last week. A replaced or removed disk has 0 errors.
        expr: |
          pinfold_disk_errors > 0
            and count_over_time((pinfold_disk_errors > pinfold_disk_errors offset 1h)[7d:1h]) >= 3
            unless pinfold_disk_failed == 1
        labels: {severity: warning}
        annotations:
          summary: "The disk {{ $labels.folder }} of {{ $labels.peer }} keeps having errors, {{ $value }} so far"
          description: "Check the disk with `dmesg`. To replace it, run `ctl disks add` for a new disk, and then `ctl disks rm`."

      - alert: PinfoldScrubBehind
        expr: pinfold_scrub_delay_seconds > 5 * 24 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} has not verified all of its blocks for more than 30 days"
          description: "See `ctl workers`. `ctl ipfs scrub` starts a pass at full speed."

      - alert: PinfoldUnreachable
        expr: pinfold_network_unreachable > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Other IPFS nodes cannot connect to the public peer {{ $labels.peer }}"
          description: "`ctl doctor` says which port to open or forward."

      - alert: PinfoldPinsUnavailable
        expr: max(pinfold_consensus_pins_unavailable) > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The cluster has never had the content of {{ $value }} pins, and cannot fetch it"
          description: "Upload the content, or remove the pins. `ctl health` names them."

      - alert: PinfoldPinsUnderReplicated
        expr: |
          max(
            pinfold_consensus_pins_under_replicated - pinfold_consensus_pins_unavailable
              or pinfold_consensus_pins_under_replicated
          ) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} pins have had too few copies for an hour"
          description: "`ctl repin status` shows what re-replication is doing, and `ctl repin ls` the pins that cannot get more copies."

      - alert: PinfoldRepinStopped
        expr: max(pinfold_consensus_repin_stopped) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Re-replication has stopped, because too many peers are away"
          description: "Bring back the peers, or run `ctl repin resume` if they will not return."

      - alert: PinfoldPeerAway
        expr: max(pinfold_monitor_peers{state="away"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} peers are away, and their pins move to other peers"
          description: "`ctl health` names the peers. Start them, or remove them with `ctl peers rm`."

      - alert: PinfoldServiceDown
        expr: up{job="pinfold"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service }} of {{ $labels.peer }} does not respond"
          description: "Check its log. On the peer, `ctl health ready` shows which services work."

      - alert: PinfoldIpfsDown
        expr: pinfold_ipfs_up == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The IPFS node of {{ $labels.peer }} does not respond"
          description: "Start the node, or mount its disk: see `ctl doctor`. After an hour, its pins move to others."

      - alert: PinfoldDiskFull
        expr: pinfold_connector_disk_full == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} has no space for new pins"
          description: "Free space, or add a disk or a peer. The peer keeps the pins that it has."

      - alert: PinfoldOpenFiles
        expr: process_open_fds{job="pinfold"} / process_max_fds{job="pinfold"} > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.service }} of {{ $labels.peer }} uses {{ $value | humanizePercentage }} of its limit of open files"
          description: "Raise the limit, for example with LimitNOFILE= in the systemd unit, and restart the peer."

      - alert: PinfoldCertificateExpires
        expr: pinfold_gateway_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate for {{ $labels.section }} on {{ $labels.peer }} expires in {{ $value | humanizeDuration }}"
          description: "Renew the certificate. The peer loads the new files within seconds, without a restart."

      - alert: PinfoldTooFewPeers
        expr: sum(increase(pinfold_monitor_allocations_too_few_total[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Pins were refused, because too few peers were available"
          description: "Add peers or free space, or ask for fewer copies."

      - alert: PinfoldPinsFail
        expr: cluster_pins_pin_error > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} has failed to pin {{ $value }} CIDs for a day"
          description: "`ctl status --filter error` lists them, and `ctl pin explain <cid>` says why."

      - alert: PinfoldPinsBadlySpread
        expr: max(pinfold_consensus_pins_badly_spread) > 0
        for: 6h
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} pins have several copies in one zone or on one machine"
          description: "`ctl health` says why the cluster has not moved them apart."

      - alert: PinfoldContentBackupFails
        expr: max(pinfold_consensus_content_backup_failures) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last scheduled backup of the content has failed"
          description: "`ctl doctor` names the peer and the cause."

      - alert: PinfoldContentBackupOld
        expr: max(pinfold_consensus_content_backup_overdue) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The last good backup of the content is too old"
          description: "See `ctl workers` on the peer that has `backup.target`, or run `ctl backup push <target>`."

      - alert: PinfoldBackupOld
        expr: time() - pinfold_last_backup_timestamp_seconds > 2 * 86400 or pinfold_intact_backups == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ if $value }}The last backup of {{ $labels.peer }} is {{ $value | humanizeDuration }} old
            {{- else }}{{ $labels.peer }} has no backup{{ end }}
          description: "Check the log of consensus-svc, and run `ctl backup create`."
