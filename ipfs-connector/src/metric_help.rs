//! Help texts of this service's metrics.
//!
//! Metrics whose names begin with `cluster_` exist in IPFS Cluster. Some of them count events, but are gauges here,
//! because Prometheus expects the names of counters to end in `_total`.

pub const TEXTS: &[(&str, &str)] = &[
    ("cluster_blocks_added", "Uploaded blocks that this peer has received since its start"),
    (
        "cluster_blocks_added_size",
        "Total size in bytes of the uploaded blocks that this peer has received since its start",
    ),
    ("cluster_blocks_put", "Successful requests to store blocks since the start"),
    ("cluster_blocks_put_errors", "Failed requests to store blocks since the start"),
    ("cluster_informer_disk", "The disk metric of this peer in bytes: free space or repository size"),
    ("cluster_pins", "Number of pins in the cluster"),
    ("cluster_pins_ipfs_pins", "Number of pins on the IPFS node of this peer"),
    ("cluster_pins_pin_add", "Successful attempts to pin since the start"),
    ("cluster_pins_pin_add_errors", "Failed attempts to pin since the start"),
    ("cluster_pins_pin_error", "Number of pins whose last attempt has failed on this peer"),
    ("cluster_pins_pin_queued", "Number of pins that wait for an attempt on this peer"),
    ("cluster_pins_pinning", "Number of pins that the IPFS node is fetching"),
    (
        "pinfold_blocks_damaged_total",
        "Blocks that were found damaged or unreadable on the disk of this peer since the start",
    ),
    ("pinfold_blocks_cached_bytes", "Size of the cache of content from the IPFS network"),
    ("pinfold_blocks_garbage_bytes", "Size of the blocks that the embedded node keeps although no pin needs them"),
    (
        "pinfold_connector_disk_failed",
        "Whether a disk that this whole peer needs is read-only, failing, hanging or gone",
    ),
    ("pinfold_connector_disk_full", "Whether this peer has no space for new pins"),
    ("pinfold_disk_errors", "I/O errors and damaged blocks on a disk of the embedded node so far"),
    ("pinfold_disk_failed", "Whether one of several disks is read-only, failing, hanging, absent or foreign"),
    ("pinfold_disk_free_bytes", "Free space of the file system of a disk"),
    (
        "pinfold_disk_scrubbed_timestamp_seconds",
        "Unix time at which the last complete scrub of a disk began; 0 if there was none",
    ),
    ("pinfold_disk_size_bytes", "Size of the file system of a disk; 0 while it cannot be read"),
    ("pinfold_disk_used_bytes", "Size of the blocks on a disk, with garbage"),
    ("pinfold_ipfs_gateway_blocked_total", "Requests blocked by a denylist since the start"),
    ("pinfold_ipfs_up", "Whether the IPFS node of this peer responds"),
    ("pinfold_network_announced_keys_total", "Keys that this peer has announced in the DHT since the start"),
    ("pinfold_network_connections", "Number of IPFS nodes that the embedded node is connected to"),
    ("pinfold_network_hole_punches_total", "Rounds of hole punches since the start, by their result"),
    ("pinfold_network_received_bytes_total", "Bytes received over libp2p since the start"),
    ("pinfold_network_sent_bytes_total", "Bytes sent over libp2p since the start"),
    ("pinfold_network_served_blocks_total", "Blocks sent over bitswap since the start"),
    ("pinfold_network_unreachable", "Whether other IPFS nodes have tried in vain to connect to this public peer"),
    ("pinfold_pin_slots", "Maximum number of pins that may fetch blocks at the same time"),
    ("pinfold_pins_unpin_error", "Number of unpin operations whose last attempt has failed on this peer"),
    ("pinfold_pins_unpin_queued", "Number of unpin operations that wait for an attempt on this peer"),
    (
        "pinfold_pins_waiting_aside",
        "Number of running pins that do not count towards pinfold_pin_slots: they receive no blocks, or receive blocks \
         again but still wait for a slot",
    ),
    ("pinfold_scrub_delay_seconds", "Time for which a pass of scrubbing has been due without being complete"),
];
