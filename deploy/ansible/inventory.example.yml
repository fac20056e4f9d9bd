pinfold:
  hosts:
    # The peers must reach each other at these addresses, on TCP ports 9096, 9098 and 9099.
    # Other IPFS nodes connect to TCP port 4001.
    peer0:
      ansible_host: 10.0.0.1
      # A host with a zone, two data disks, an SSD for their index, and the daily backup of the content:
      #pinfold_new_peer: --ipfs embedded --zone room-a
      #pinfold_disks: [/srv/pinfold/a/ipfs, /srv/pinfold/b/ipfs]
      #pinfold_index: /srv/pinfold/ssd/index
      #pinfold_folders: [/srv/pinfold/backup/cluster]
      #pinfold_host_environment:
      #  CLUSTER_BACKUP_TARGET: /srv/pinfold/backup/cluster
      #  CLUSTER_BACKUP_TARGETKEEPWEEKLY: 4
      #  CLUSTER_BACKUP_TARGETKEEPMONTHLY: 12
    peer1: {ansible_host: 10.0.0.2}
    peer2: {ansible_host: 10.0.0.3}
  vars:
    # Folder on this machine with ctl, consensus-svc, monitor-svc, ipfs-connector and api-gateway
    pinfold_programs: ../../target/release
    # Create it with `openssl rand -hex 32`, and keep it in a vault.
    pinfold_secret: ""
    # Restart a peer only if all pins stay readable meanwhile, and the others have a majority.
    pinfold_only_safe_restarts: true
    # Options of `ctl init`, for new peers only.
    pinfold_new_peer: --ipfs embedded
    # These settings apply to existing peers too.
    pinfold_environment:
      # Or "kubo", here and above, if each host runs a Kubo daemon
      CLUSTER_IPFS_BACKEND: embedded
      # "public" serves and announces the pins of all users on the IPFS network, which cannot be undone.
      CLUSTER_EMBEDDED_NETWORK: fetch
      CLUSTER_REPLICATIONFACTORMIN: 2
      CLUSTER_REPLICATIONFACTORMAX: 2
      # A webhook for alerts, lost pins and failed backups. Keep it in a vault.
      #CLUSTER_MONITOR_NOTIFYURL: https://chat.example.org/hooks/…
