# Folder on the control machine with the five programs. If it is empty, they must be in /usr/local/bin already.
pinfold_programs: ""

# Secret of the cluster: 64 hexadecimal digits, the same on all hosts
pinfold_secret: ""

# Options of `ctl init`, such as "--ipfs embedded --zone room-a". They change no existing peer.
pinfold_new_peer: ""

# Settings as environment variables, such as CLUSTER_PEERNAME for cluster.peername in service.json
pinfold_environment: {}

# Further settings of one host, such as CLUSTER_BACKUP_TARGET. They take precedence over pinfold_environment.
pinfold_host_environment: {}

# One folder for each data disk of an embedded node, directly below its mount point, such as /srv/pinfold/a/ipfs.
# An existing peer gets the folders that it lacks.
pinfold_disks: []

# Folder for the index of a new peer, also directly below a mount point. It changes no existing peer.
pinfold_index: ""

# Further folders in /srv/pinfold that the role creates for the peer, such as that of CLUSTER_BACKUP_TARGET
pinfold_folders: []

# The peer through which new peers join: a host of the inventory
pinfold_first_host: "{{ groups['pinfold'] | first }}"

# The hosts that the first one asks before it founds a cluster
pinfold_other_hosts: "{{ groups['pinfold'] | reject('equalto', pinfold_first_host) | list }}"

# Lets a first host without state found a cluster, whatever the other hosts have
pinfold_found: false

# The IP address or DNS name that a new peer announces. If it is empty or loopback, the peer finds its address itself.
pinfold_address: "{{ ansible_host | default('') }}"

# Stops the play before a restart during which pins would be unreadable, or the cluster would lack its majority
pinfold_only_safe_restarts: false

# Maximum time for a peer to become ready
pinfold_ready_seconds: 1800
