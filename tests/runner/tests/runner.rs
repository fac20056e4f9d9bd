//! Runs the runner in small repositories whose tests are scripts.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const LACKS_DOCKER: &str = "echo Docker >> \"$PINFOLD_SKIPPED\"";
/// Starts a process outside of the test's session, as `ctl` does with services. Fails without `setsid`.
const LEAVES_A_PROCESS: &str = "setsid true; setsid sleep 600 & echo $! > pid";

struct Repository(TempDir);

impl Repository {
    /// Creates the tests `tests/0.sh`, `tests/1.sh` and so on, and lists them all below each of the `headings`.
    fn new(headings: &[&str], scripts: &[&str]) -> Repository {
        let repository = Repository(tempfile::tempdir().unwrap());
        fs::create_dir_all(repository.0.path().join("tests/deploy")).unwrap();
        let mut names = String::new();
        for (number, script) in scripts.iter().enumerate() {
            repository.write(&format!("tests/{number}.sh"), &format!("#!/bin/sh -e\n{script}\n"));
            names.push_str(&format!("tests/{number}.sh\n"));
        }
        let tiers: String = headings.iter().map(|heading| format!("[{heading}]\n{names}")).collect();
        repository.write("tests/tiers.txt", &tiers);
        repository.write("tests/allowed-skips.txt", "");
        repository.write("built.json", "");
        repository
    }

    fn write(&self, file: &str, text: &str) {
        let path = self.0.path().join(file);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.0.path().join(file)).unwrap()
    }

    /// The command of the runner, with a value for the variable `CI`.
    fn runner(&self, ci: &str, arguments: &str) -> Command {
        let mut runner = Command::new(env!("CARGO_BIN_EXE_run-tests"));
        runner.args(["--built", "built.json"]).args(arguments.split(' ')).env("CI", ci).current_dir(&self.0);
        runner.env_remove("PINFOLD_KEEP");
        runner
    }

    /// Runs the runner, checks how it ends, and returns its output.
    fn run(&self, ci: &str, arguments: &str, code: i32, last_line: &str) -> String {
        let output = self.runner(ci, arguments).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!((output.status.code(), text.lines().last()), (Some(code), Some(last_line)), "{text}");
        text
    }
}

#[test]
fn a_failed_test_is_shown_and_not_repeated() {
    let repository = Repository::new(&["core"], &["true", "echo once >> runs; echo the cause; false", "kill -9 $$"]);
    let output = repository.run("", "core", 1, "1 passed, 2 failed");
    assert!(output.contains("| the cause") && output.contains("FAILED tests/2.sh: signal 9"), "{output}");
    assert_eq!(repository.read("runs"), "once\n");
    assert_eq!(repository.read("core/junit.xml").matches("<failure").count(), 2);
}

#[test]
fn a_skip_never_passes_and_fails_in_ci_unless_it_is_listed_with_its_reason() {
    let repository = Repository::new(&["full"], &["true", LACKS_DOCKER]);
    repository.run("", "full", 0, "1 passed, 0 failed, 1 skipped");
    repository.write("tests/allowed-skips.txt", "tests/0.sh lacks Docker\ntests/1.sh lacks root");
    repository.run("true", "full", 1, "1 passed, 1 failed");
    repository.write("tests/allowed-skips.txt", "tests/1.sh lacks Docker");
    repository.run("true", "full", 0, "1 passed, 0 failed, 1 skipped");
    repository.write("tests/1.sh", &format!("#!/bin/sh\n{LACKS_DOCKER}; false"));
    repository.run("true", "full", 1, "1 passed, 1 failed");
}

#[test]
fn make_test_skips_nothing() {
    let repository = Repository::new(&["core"], &[LACKS_DOCKER]);
    repository.write("tests/allowed-skips.txt", "tests/0.sh lacks Docker");
    assert!(repository.run("", "core", 1, "0 passed, 1 failed").contains("skips nothing"));
}

#[test]
fn a_test_without_a_tier_stops_the_run() {
    let repository = Repository::new(&["core"], &["true"]);
    repository.write("tests/deploy/new.sh", "");
    repository.run("", "core", 2, "  tests/deploy/new.sh is not in [quick], [core] or [full]");
}

#[test]
fn no_process_outlives_its_test() {
    let repository = Repository::new(&["core"], &[LEAVES_A_PROCESS]);
    repository.run("", "core", 0, "1 passed, 0 failed");
    assert!(!Path::new("/proc").join(repository.read("pid").trim()).exists());
}

#[test]
fn a_test_that_hangs_fails_even_if_it_ends_politely() {
    let repository = Repository::new(&["core"], &["trap 'exit 0' TERM; sleep 600 & wait"]);
    assert!(repository.run("", "core --timeout-seconds 1", 1, "0 passed, 1 failed").contains("no end within 1s"));
}

#[test]
fn the_tests_of_a_lane_do_not_overlap() {
    let repository = Repository::new(&["full", "1 at a time"], &["mkdir lock; sleep 0.2; rmdir lock"; 3]);
    repository.run("", "full", 0, "3 passed, 0 failed");
}

#[test]
fn inner_scripts_clean_up_after_a_timeout() {
    let inner = "touch dirt; trap \"sleep 0.2; rm dirt\" TERM; sleep 600 & wait";
    let repository = Repository::new(&["core"], &[&format!("sh -c '{inner}'; true")]);
    repository.run("", "core --timeout-seconds 3", 1, "0 passed, 1 failed");
    assert!(!repository.0.path().join("dirt").exists());
}

#[test]
fn a_test_that_kills_its_process_group_leaves_nothing() {
    let repository = Repository::new(&["core"], &[&format!("{LEAVES_A_PROCESS}; kill 0")]);
    assert!(repository.run("", "core", 1, "0 passed, 1 failed").contains("signal 15"));
    assert!(!Path::new("/proc").join(repository.read("pid").trim()).exists());
}

#[test]
fn the_temporary_files_of_a_killed_test_are_removed() {
    let repository = Repository::new(&["core"], &["mktemp -d > folder; kill -9 $$"]);
    repository.run("", "core", 1, "0 passed, 1 failed");
    let folder = repository.read("folder");
    assert!(folder.starts_with('/') && !Path::new(folder.trim()).exists(), "{folder}");
}

#[test]
fn repeating_one_test_keeps_the_results_of_the_others() {
    let repository = Repository::new(&["full"], &["echo the cause; false", LACKS_DOCKER]);
    repository.run("", "full", 1, "0 passed, 1 failed, 1 skipped");
    repository.write("tests/1.sh", "#!/bin/sh\n");
    repository.run("", "full --only 1.sh", 0, "1 passed, 0 failed");
    assert_eq!(repository.read("full/tests-0.sh.log"), "the cause\n");
    assert!(repository.read("full/junit.xml").contains("<failure"));
}

#[test]
fn no_run_begins_while_an_interrupted_one_cleans_up() {
    // The script kills the runner, which is the parent of its supervisor. It cleans up until the file `dirt` is gone.
    let script = "[ ! -e dirt ] || exit 0; touch dirt; trap '' TERM
        read -r _ _ _ runner _ < /proc/$PPID/stat; kill -9 $runner
        while [ -e dirt ]; do sleep 0.1 || true; done";
    let repository = Repository::new(&["core"], &[script]);
    assert_eq!(repository.runner("", "core").output().unwrap().status.code(), None);
    let second = repository.runner("", "core").output().unwrap();
    fs::remove_file(repository.0.path().join("dirt")).unwrap();
    assert!(String::from_utf8_lossy(&second.stderr).contains("still cleaning up"), "{second:?}");
}
