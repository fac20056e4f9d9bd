//! Shortens a history that fails. It leaves out ever smaller groups of steps, and keeps each shorter history that still
//! fails (delta debugging).

use std::time::Duration;

use tokio::time::Instant;

/// Returns the shortest failing list that it finds in about this time. `replay` returns `None` if the steps pass, and
/// otherwise those that were needed.
pub async fn shrink<T: Clone>(
    mut steps: Vec<T>,
    time: Duration,
    mut replay: impl AsyncFnMut(Vec<T>) -> Option<Vec<T>>,
) -> Vec<T> {
    let deadline = Instant::now() + time;
    let mut group = steps.len() / 2;
    while group > 0 {
        let mut start = 0;
        // The last step is the one that fails.
        while start + 1 < steps.len() && Instant::now() < deadline {
            let end = (start + group).min(steps.len() - 1);
            match replay([&steps[..start], &steps[end..]].concat()).await {
                Some(shorter) => steps = shorter,
                None => start = end,
            }
        }
        group = if group == 1 { 0 } else { group.div_ceil(2).min(steps.len()) };
    }
    steps
}

#[tokio::test]
async fn only_the_steps_that_cause_the_failure_remain() {
    let replay = async |steps: Vec<u32>| [3, 17, 29].iter().all(|cause| steps.contains(cause)).then_some(steps);
    assert_eq!(shrink((0..30).collect(), Duration::from_secs(60), replay).await, [3, 17, 29]);
    assert_eq!(shrink((0..30).collect(), Duration::ZERO, replay).await.len(), 30);
}
