//! The ages of the oldest hold and wait. A thread samples them, because a hang causes no event.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leasehold_core::clock::BootClock;
use leasehold_core::examine::Finding;
use leasehold_core::examine::Severity;
use leasehold_core::kit::thread;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::warnings::Reporter;
use leasehold_core::{Clock, Moment};
use metrics::{Gauge, Label, gauge};

const INTERVAL: Duration = Duration::from_secs(1);
const SLOTS: usize = 32;

/// One client's holds, or its waits, in one group. Most of them end before the next sample, and so need neither the clock
/// nor the mutex.
#[derive(Debug)]
pub(crate) struct Ages {
    series: (&'static str, Vec<Label>),
    gauge: Gauge,
    /// Ids that have begun since the last sample, or 0.
    recent: [AtomicU64; SLOTS],
    /// The other ids, with the time of their first sample.
    others: Mutex<HashMap<u64, Option<Moment>>>,
}

impl Ages {
    /// Registers the gauge, which is updated until the result is dropped.
    pub(crate) fn register(name: &'static str, labels: &[Label]) -> Arc<Self> {
        /// The process id tells a forked child that it has no thread yet.
        static SAMPLER: Mutex<Option<(u32, Sender<Arc<Ages>>)>> = Mutex::new(None);
        let (gauge, (recent, others)) = (gauge!(name, labels.to_vec()), Default::default());
        gauge.increment(0.0);
        let ages = Arc::new(Self { series: (name, labels.to_vec()), gauge, recent, others });
        let (mut sampler, process) = (SAMPLER.lock().unpoisoned(), std::process::id());
        if sampler.as_ref().is_none_or(|(owner, _)| *owner != process) {
            let (sender, added) = channel();
            std::mem::forget(sampler.replace((process, sender)));
            if let Err(cause) = thread::spawn("leasehold-ages", move || keep_sampling(&added)) {
                let warning = format!("the metrics of the oldest hold and wait stay at 0: {cause}");
                Reporter::default().warn(Finding::new(
                    "metrics",
                    Severity::Warning,
                    warning,
                    "raise the limit on threads",
                ));
            }
        }
        drop(sampler.as_ref().map(|(_, sender)| sender.send(Arc::clone(&ages))));
        ages
    }

    pub(crate) fn begin(&self, id: u64) {
        if !self.swap_recent(id, 0, id) {
            self.others.lock().unpoisoned().insert(id, None);
        }
    }

    /// Has no effect on an id that has ended.
    pub(crate) fn restart(&self, id: u64) {
        self.others.lock().unpoisoned().entry(id).and_modify(|since| *since = None);
    }

    pub(crate) fn end(&self, id: u64) {
        if !self.swap_recent(id, id, 0) {
            self.others.lock().unpoisoned().remove(&id);
        }
    }

    fn swap_recent(&self, id: u64, from: u64, to: u64) -> bool {
        id != 0 && self.recent[id as usize % SLOTS].compare_exchange(from, to, SeqCst, SeqCst).is_ok()
    }

    fn sample(&self, now: Moment) -> Duration {
        // Lock the map first, so that `end` finds an id that has been moved out of its slot.
        let mut others = self.others.lock().unpoisoned();
        let recent = self.recent.iter().map(|slot| slot.swap(0, SeqCst));
        others.extend(recent.filter(|id| *id != 0).map(|id| (id, None)));
        others.values_mut().map(|since| now.since(*since.get_or_insert(now))).max().unwrap_or_default()
    }
}

fn keep_sampling(added: &Receiver<Arc<Ages>>) {
    let mut all = Vec::new();
    loop {
        std::thread::sleep(INTERVAL);
        all.extend(added.try_iter());
        // Several clients can share a series. The gauge of a client that has been dropped is set one last time.
        let dropped: Vec<_> = all.extract_if(.., |ages| Arc::strong_count(ages) == 1).collect();
        let (now, mut oldest) = (BootClock.now(), HashMap::new());
        for ages in &all {
            let age = oldest.entry(&ages.series).or_default();
            *age = ages.sample(now).max(*age);
        }
        for ages in all.iter().chain(&dropped) {
            ages.gauge.set(oldest.get(&ages.series).map_or(0, Duration::as_secs) as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_age_is_that_of_the_oldest_id_that_has_not_ended() {
        let (series, recent, others) = Default::default();
        let ages = Ages { series, gauge: Gauge::noop(), recent, others };
        let at = |seconds| ages.sample(Moment::BOOT + Duration::from_secs(seconds)).as_secs();
        ages.begin(1);
        assert_eq!(at(10), 0);
        // Use more ids than there are slots.
        (2..100).for_each(|id| ages.begin(id));
        (2..99).for_each(|id| ages.end(id));
        assert_eq!(at(30), 20);
        ages.end(1);
        assert_eq!(at(35), 5);
        ages.restart(99);
        assert_eq!([at(36), at(38)], [0, 2]);
        ages.end(99);
        ages.restart(99);
        assert_eq!([at(40), at(50)], [0, 0]);
    }
}
