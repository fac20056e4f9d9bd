//! Fits budgets of memory to the limit of the container or the systemd unit in which this process runs.

use std::path::Path;
use std::sync::LazyLock;

/// With this limit, the four services of a peer can use all their budgets at the same time.
const FULL_BYTES: u64 = 4 << 30;
/// Budgets shrink no further below this limit, because a single request needs that much.
const MIN_BYTES: u64 = 512 << 20;

static LIMIT: LazyLock<Option<u64>> = LazyLock::new(|| {
    let limit = memory_limit(&std::fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))?;
    if limit < FULL_BYTES {
        tracing::info!(limit_mib = limit >> 20, "buffers and caches are smaller, because memory is limited");
    }
    Some(limit)
});

/// Returns the part of a budget that fits into the limit.
pub fn budget(full_bytes: usize) -> usize {
    scaled(full_bytes, *LIMIT)
}

fn scaled(full_bytes: usize, limit: Option<u64>) -> usize {
    (full_bytes as u64 * limit.unwrap_or(FULL_BYTES).clamp(MIN_BYTES, FULL_BYTES) / FULL_BYTES) as usize
}

/// The lowest limit of this process's groups and their ancestors. In a container, the own group may be mounted at `root`.
fn memory_limit(groups: &str, root: &Path) -> Option<u64> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let (mount, group, files): (_, _, &[&str]) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => (root.to_owned(), group, &["memory.max", "memory.high"]),
            [_, "memory", group] => (root.join("memory"), group, &["memory.limit_in_bytes"]),
            _ => continue,
        };
        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            let texts = files.iter().filter_map(|file| std::fs::read_to_string(mount.join(ancestor).join(file)).ok());
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_above_the_process_counts() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in
            [("a/b/memory.max", "max\n"), ("a/memory.max", "7\n"), ("memory/memory.limit_in_bytes", "5\n")]
        {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        assert_eq!(memory_limit("0::/a/b\n", root.path()), Some(7));
        assert_eq!(memory_limit("4:memory:/docker/c\n1:cpu:/a\n0::/\n", root.path()), Some(5));
        assert_eq!(memory_limit("0::/\n", root.path()), None);
    }

    #[test]
    fn budgets_shrink_with_the_limit_down_to_an_eighth() {
        assert_eq!([None, Some(u64::MAX), Some(1 << 30), Some(1)].map(|limit| scaled(80, limit)), [80, 80, 20, 10]);
    }
}
