//! Tests of the supervisor, on a paused clock.

use std::cell::RefCell;
use std::future::pending;
use std::rc::Rc;

use futures_util::FutureExt;
use tokio::time::Instant;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// Runs a test with a supervisor and two handles of one list.
fn run<T>(test: impl AsyncFnOnce(Tasks, Rc<RefCell<Vec<T>>>, &RefCell<Vec<T>>)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let log = Rc::default();
    tokio::task::LocalSet::new().block_on(
        &runtime.unwrap(),
        test(Tasks::default(), Rc::clone(&log), &log),
    );
}

#[test]
fn errors_and_panics_are_repeated_with_backoff() {
    run(async |tasks, log, seen| {
        tasks.every("a", 3 * SECOND, async move || {
            log.borrow_mut().push(Instant::now());
            match log.borrow().len() {
                1..=3 | 6 => Err("no store".into()),
                4 => panic!("a bug"),
                _ => Ok(Next::Interval),
            }
        });
        let steps = async |count| {
            while seen.borrow().len() < count {
                sleep(SECOND / 10).await;
            }
        };
        steps(4).await;
        let TaskStatus {
            failing,
            panics,
            last_error,
            last_success_at,
            ..
        } = &tasks.status()[0];
        assert_eq!(
            (*failing, *panics, last_error.as_deref(), *last_success_at),
            (1, 1, Some("panic: a bug"), None)
        );
        steps(7).await;
        assert_eq!(tasks.status()[0].failing_since, None);
        tasks.stop();
        sleep(60 * SECOND).await;
        assert_eq!((seen.borrow().len(), tasks.status()[0].running), (7, 0));
        for (steps, limit) in seen.take().windows(2).zip([1, 2, 3, 8, 3, 1]) {
            assert!(
                (limit * SECOND / 2..=limit * SECOND).contains(&(steps[1] - steps[0])),
                "{steps:?}"
            );
        }
    });
}

#[test]
fn tasks_that_fail_together_are_not_repeated_together() {
    run(async |tasks, log, seen| {
        for _ in 0..100 {
            let log = log.clone();
            tasks.every("a", 60 * SECOND, async move || {
                log.borrow_mut().push(Instant::now());
                Err("no store".into())
            });
        }
        sleep(2 * SECOND).await;
        let mut times = seen.take();
        times.dedup();
        assert!(times.len() > 20, "{times:?}");
    });
}

#[test]
fn the_end_of_a_critical_task_is_a_failure_until_the_node_stops() {
    for is_stopped in [false, true] {
        run::<()>(async |tasks, _, _| {
            tasks.critical("stays", pending::<()>());
            tasks.critical("ends", async {});
            if is_stopped {
                tasks.stop();
            }
            sleep(SECOND).await;
            assert_eq!(
                tasks.failure().now_or_never(),
                (!is_stopped).then_some("ends")
            );
        });
    }
}

#[test]
fn a_follower_compares_all_data_after_the_interval_a_failure_or_too_many_keys() {
    run(async |tasks, log, seen| {
        let refresher = Refresher::<usize>::default();
        tasks.follow(
            "a",
            10 * SECOND,
            &refresher,
            async move |changes: Changes<usize>| {
                assert_eq!(changes.may_lack_keys(), changes.keys.len() > 1);
                let Changes { keys, is_all } = changes;
                log.borrow_mut().push((keys.len(), is_all));
                if keys == [0] {
                    Err("no store".into())
                } else {
                    Ok(Next::Interval)
                }
            },
        );
        sleep(9 * SECOND).await;
        refresher.request(Some(1));
        assert!(refresher.refresh(Some(1)).await);
        sleep(2 * SECOND).await;
        assert!(!refresher.refresh(Some(0)).await);
        sleep(2 * SECOND).await;
        for key in 0..=follow::KEYS_MAX {
            refresher.request(Some(key));
        }
        sleep(SECOND).await;
        assert_eq!(
            seen.take(),
            [
                (0, true),
                (1, false),
                (0, true),
                (1, false),
                (0, true),
                (follow::KEYS_MAX, true)
            ]
        );
    });
}

#[test]
fn a_singleton_ends_between_steps_when_it_loses_its_name() {
    for (takes_turns, expected) in [
        (true, ["a10", "b20", "a30"].as_slice()),
        (false, &["a10", "a20", "a30", "b10", "b20"]),
    ] {
        run(async |tasks, log, seen| {
            let start = Instant::now();
            let seconds = move || start.elapsed().as_secs();
            let owns = move |name: &str| name != "foreign" && seconds() < 25;
            let names = move || {
                ["a", "foreign"]
                    .into_iter()
                    .chain((seconds() < 15).then_some("b"))
                    .map(Into::into)
                    .collect()
            };
            tasks.on_owner(owns).for_each::<String, _>(
                Singleton {
                    name: "a",
                    interval: SECOND,
                    takes_turns,
                },
                Arc::default(),
                names,
                move |assignment| {
                    let log = log.clone();
                    let name = assignment.work.clone();
                    async move || {
                        sleep(10 * SECOND).await;
                        log.borrow_mut().push(format!("{name}{}", seconds()));
                        Ok(Next::After(Duration::ZERO))
                    }
                },
            );
            sleep(100 * SECOND).await;
            let seen = seen.take();
            assert!(
                seen.len() == expected.len() && seen.iter().all(|it| expected.contains(&&**it)),
                "{seen:?}"
            );
            assert_eq!(tasks.status()[0].running, 1, "only the listing remains");
        });
    }
}

#[test]
fn only_the_owner_runs_steps_and_confirms_a_refresh() {
    run::<()>(async |tasks, log, seen| {
        let start = Instant::now();
        let refresher = Refresher::<()>::default();
        let owns = move |_: &str| start.elapsed() >= 2 * SECOND;
        tasks
            .on_owner(owns)
            .follow("a", 60 * SECOND, &refresher, async |_| Ok(Next::Interval));
        tasks.on_owner(owns).every("b", 60 * SECOND, async move || {
            log.borrow_mut().push(());
            Ok(Next::Interval)
        });
        for is_owner in [false, true] {
            sleep(SECOND * 3 / 2).await;
            assert_eq!(refresher.refresh(None).await, is_owner);
            assert_eq!(seen.take().len(), usize::from(is_owner));
        }
    });
}

#[test]
fn a_step_can_fail_with_its_own_pause_which_its_assignment_can_end() {
    run(async |tasks, log, seen| {
        let start = Instant::now();
        let assignments = Assignments::<&str>::default();
        let task = Singleton {
            name: "a",
            interval: SECOND,
            takes_turns: false,
        };
        tasks.on_owner(|_| true).for_each(
            task,
            assignments.clone(),
            || vec!["x"],
            move |_| {
                let log = log.clone();
                async move || {
                    log.borrow_mut().push(start.elapsed().as_secs());
                    Ok(Next::Retry(30 * SECOND, "no directory".into()))
                }
            },
        );
        sleep(40 * SECOND).await;
        assignments.lock()["x"].wake.notify_one();
        sleep(SECOND).await;
        assert_eq!(
            (seen.take(), tasks.status()[0].failing),
            (vec![0, 30, 40], 1)
        );
    });
}
