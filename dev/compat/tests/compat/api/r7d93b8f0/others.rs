//! What 7d93b8f0 added to `leasehold` and the layers.

use leasehold::blocking::Job;

same_items!(in_engine: leasehold::engine == leasehold_core::engine { Lifeline });
same_items!(in_metrics_raw: leasehold::metrics::raw == leasehold_metrics::raw { OVERLOADED });

methods!(Job {
    fn polling(self) -> Job;
});

constant!(leasehold_metrics::raw::OVERLOADED: &str);
