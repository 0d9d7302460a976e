//! What 7d93b8f0 added to `leasehold-core`.

use std::os::fd::BorrowedFd;
use std::time::SystemTime;

use leasehold_core::engine::Lifeline;
use leasehold_core::job::{Attempt, End, Run};
use leasehold_core::kit::Work;
use leasehold_core::kit::wrapper::Wrapper;
use leasehold_core::observe::Wait;
use leasehold_core::{Engine, Job};

alias!(['a] Lifeline<'a> = BorrowedFd<'a>);

methods!([T: Engine] T as Engine {
    fn close_files(&self) -> Work<()>;
});

methods!([T: Wrapper] T as Wrapper {
    fn close_files(&self) -> Work<()>;
});

methods!(Attempt {
    async fn skip_warning(&self, run: Option<&Run>) -> Option<String>;
});

variants!(End { Stopped; _ });

methods!(Job {
    fn polling(self) -> Job;
});

methods!(Run {
    fn scheduled(&self) -> Option<SystemTime>;
});

fields!(['a] Wait<'a> { overloaded: bool; .. });
