//! An optimistic update that falls back to a lock.

use leasehold_core::{Guard, Mutex};

/// Tries a versioned update up to `tries` times without a lock. If every attempt conflicts, takes the lock and calls
/// `force`.
///
/// `attempt` reads, computes, and writes if the version has not changed. It returns `None` on a conflict.
///
/// `force` enters the fence with the guard, reads and writes, and releases the guard. It must change the version too, so that
/// other attempts notice. Those attempts do not take the lock, so `force` must write in a transaction or retry its own
/// compare-and-set. `force` then competes only with those attempts, and not with the callers that wait for the lock.
///
/// # When the lock pays off
/// Under low contention an attempt costs one read and one write, and a lock would add two requests. Under high
/// contention most attempts are wasted, and a given caller may never succeed. So the lock suits work that is expensive
/// or urgent. `cargo bench -p leasehold-fence --bench optimistic` measures both.
///
/// # Errors
/// Those of `attempt` and `force`, and of the lock.
///
/// # Cancel safety
/// As cancel safe as `attempt` and `force`. The lock is released if the future is dropped.
pub async fn optimistic<T, E, A, F>(
    tries: u32,
    lock: &Mutex,
    mut attempt: impl FnMut() -> A,
    force: impl FnOnce(Guard) -> F,
) -> Result<T, E>
where
    E: From<leasehold_core::Error>,
    A: Future<Output = Result<Option<T>, E>>,
    F: Future<Output = Result<T, E>>,
{
    for _ in 0..tries {
        if let Some(done) = attempt().await? {
            return Ok(done);
        }
    }
    force(lock.lock().await?).await
}

#[cfg(test)]
mod tests {
    use leasehold_core::{Client, Env, IfFree, Memory, Result};

    use super::*;

    #[tokio::test]
    async fn the_lock_is_taken_only_when_all_tries_have_failed() -> Result<()> {
        let locks = Client::new(Memory::new(Env::system()))?;
        let lock = locks.mutex("x")?;
        let mut tries = 0;
        let mut attempt = || {
            tries += 1;
            let done = (tries == 2).then_some("attempted");
            async move { Ok::<_, leasehold_core::Error>(done) }
        };
        let force = async |guard: Guard| guard.release().await.map(|()| "forced");
        assert_eq!(optimistic(2, &lock, &mut attempt, force).await?, "attempted");
        assert_eq!(optimistic(3, &lock, &mut attempt, force).await?, "forced");
        assert_eq!(tries, 5);
        assert!(lock.try_lock().await.if_free()?.is_some(), "it was let go");
        Ok(())
    }
}
