//! Scheduling priorities of threads, for machines with few cores.

use rustix::process::{getpriority_process, setpriority_process};
use thread_priority::{
    NormalThreadSchedulePolicy, ThreadPriority, ThreadPriorityValue, ThreadSchedulePolicy,
    set_thread_priority_and_policy, thread_native_id,
};

/// The nice value of threads with a high priority.
const HIGH_PRIORITY_NICE: i32 = -10;
/// The library's number for nice 0.
const NICE_0: u8 = 48;

/// Gives this thread a high priority. Without the permission for that
/// (CAP_SYS_NICE) nothing changes.
pub fn raise_priority() {
    if let Err(error) = setpriority_process(None, HIGH_PRIORITY_NICE) {
        tracing::debug!(%error, "the priority of this thread cannot be raised");
    }
}

/// Lets other threads finish their time slice before this one runs (SCHED_BATCH). The thread is
/// woken less often and has more to do each time. Its share of processor time stays the same.
pub fn lower_priority() {
    let nice = getpriority_process(None);
    let policy = ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch);
    let done = ThreadPriorityValue::try_from(NICE_0).map(|priority| {
        set_thread_priority_and_policy(
            thread_native_id(),
            ThreadPriority::Crossplatform(priority),
            policy,
        )
    });
    if !matches!(done, Ok(Ok(()))) {
        tracing::debug!(?done, "the priority of this thread cannot be lowered");
    }

    // The library changes the nice value, too. The value that was set for the whole
    // process is restored.
    let _ = nice.and_then(|nice| setpriority_process(None, nice));
}

#[cfg(test)]
mod tests {
    use thread_priority::thread_schedule_policy;

    use super::*;

    #[test]
    fn batch_scheduling_keeps_the_nice_value() {
        // The test changes a thread of its own. A higher nice value needs no permission.
        let found = std::thread::spawn(|| {
            setpriority_process(None, 3).unwrap();
            lower_priority();
            (thread_schedule_policy(), getpriority_process(None))
        });
        let (policy, nice) = found.join().unwrap();
        assert_eq!(
            policy.unwrap(),
            ThreadSchedulePolicy::Normal(NormalThreadSchedulePolicy::Batch)
        );
        assert_eq!(nice.unwrap(), 3);
    }
}
