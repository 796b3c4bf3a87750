//! Which panics end the process. The hook belongs to the process, so each case runs in a child.

use std::{env, os::unix::process::ExitStatusExt, process::Command};

use super::*;

const CASE: &str = "PANICS_TEST_CASE";
const SIGABRT: i32 = 6;

fn bug() {
    panic!("a bug");
}

struct PanicsOnDrop;

impl Drop for PanicsOnDrop {
    fn drop(&mut self) {
        bug();
    }
}

async fn run_case(case: &str) {
    match case {
        "caught" => assert!(catch(bug).unwrap_err().location().contains("tests.rs")),
        "contained task" => tokio::spawn(contain(Operation::Request, async { bug() }))
            .await
            .unwrap(),
        "cancelled task" => {
            let value = PanicsOnDrop;
            drop(contain(Operation::Request, async move { drop(value) }));
        }
        "helper of a contained task" => assert!(catch_future(spawn_blocking(bug)).await.is_err()),
        "restarted task" => {
            let mut results = [false, true].into_iter();
            restart(|| {
                let is_good = results.next().unwrap();
                async move { assert!(is_good) }
            })
            .await;
            assert_eq!(results.len(), 0);
        }
        "plain task" => {
            let _ = tokio::spawn(async { bug() }).await;
        }
        "plain thread" => {
            let _ = catch(|| std::thread::spawn(bug).join());
        }
        "helper of a plain task" => {
            let _ = tokio::spawn(spawn_blocking(bug)).await;
        }
        "after a caught panic" => {
            drop(catch(bug));
            bug();
        }
        "blocked log" => {
            base::stderr::start().unwrap();
            // Holding the lock blocks the writer as a full pipe does.
            let _lock = std::io::stderr().lock();
            bug();
        }
        "queued log" => {
            base::stderr::start().unwrap();
            bug();
        }
        "vital part" => {
            let _ = catch_future(abort_on_panic(Box::pin(async { bug() }))).await;
        }
        other => unreachable!("{other}"),
    }
}

#[tokio::test]
async fn only_a_panic_that_nothing_catches_aborts_the_process() {
    if let Ok(case) = env::var(CASE) {
        install_hook();
        return run_case(&case).await;
    }

    let run = |case: &str| {
        let mut child = Command::new("sh");
        child.args([
            "-c",
            r#"ulimit -c 0; exec "$0" only_a_panic_that_nothing_catches --nocapture"#,
        ]);
        let output = child
            .arg(env::current_exe().unwrap())
            .env(CASE, case)
            .output()
            .unwrap();
        (output.status, String::from_utf8(output.stderr).unwrap())
    };
    for case in [
        "caught",
        "contained task",
        "cancelled task",
        "helper of a contained task",
        "restarted task",
    ] {
        let (status, printed) = run(case);
        assert!(
            status.success() && printed.is_empty(),
            "{case}: {status}: {printed}"
        );
    }
    assert_eq!(run("blocked log").0.signal(), Some(SIGABRT));

    for case in [
        "plain task",
        "plain thread",
        "helper of a plain task",
        "after a caught panic",
        "vital part",
        "queued log",
    ] {
        let (status, printed) = run(case);
        assert!(
            status.signal() == Some(SIGABRT) && printed.contains("panicked"),
            "{case}: {status}: {printed}"
        );
    }
}
