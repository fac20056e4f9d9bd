//! Checks the architecture rules by reading the manifests and the source code.

use std::collections::BTreeSet;

use pinfold_tests::modules::Modules;
use pinfold_tests::sources::{code, module_docs, root, rust_files};

const SERVICES: [&str; 4] = ["consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway"];

/// The libraries that know nothing of the cluster, each with those that it may use.
const FOUNDATIONS: [(&str, &[&str]); 10] = [
    ("lib/allocator", &[]),
    ("lib/base", &[]),
    ("lib/sqlite", &[]),
    ("ipfs/unixfs", &["lib/base"]),
    ("ipfs/blockstore", &["lib/base", "lib/sqlite", "ipfs/unixfs"]),
    ("ipfs/ipns", &["lib/base"]),
    ("ipfs/network", &["lib/base", "lib/sqlite", "ipfs/unixfs", "ipfs/ipns"]),
    ("ipfs/node", &["lib/base", "ipfs/unixfs", "ipfs/blockstore", "ipfs/network"]),
    ("ipfs/site", &["lib/base", "ipfs/unixfs"]),
    ("ipfs/gateway", &["lib/base", "ipfs/unixfs", "ipfs/network", "ipfs/site"]),
];

/// The folders of all crates that are part of a program, except for `proto`.
fn product() -> impl Iterator<Item = &'static str> {
    let foundations = FOUNDATIONS.into_iter().map(|(folder, _)| folder);
    foundations
        .chain(["common", "components/http", "components/doctor", "components/backup", "components/transfer"])
        .chain(["components/client", "ctl"])
        .chain(SERVICES)
}

/// Modules that must contain only pure functions, even if their documentation does not say so.
const PURE: [&str; 39] = [
    "api-gateway/src/certificates/failure",
    "api-gateway/src/certificates/schedule",
    "consensus-svc/src/pinset",
    "consensus-svc/src/repin/plan",
    "consensus-svc/src/clocks/plan",
    "consensus-svc/src/space/limits",
    "monitor-svc/src/latest_metrics",
    "monitor-svc/src/failure_detector",
    "monitor-svc/src/alerts",
    "monitor-svc/src/allocator",
    "monitor-svc/src/connectivity",
    "monitor-svc/src/ping",
    "monitor-svc/src/state/",
    "ipfs-connector/src/tracker/plan",
    "ipfs-connector/src/tracker/scheduler",
    "api-gateway/src/api/proxy/calls",
    "api-gateway/src/api/web/picture",
    "api-gateway/src/api/web/pins/copies",
    "api-gateway/src/api/web/pins/search",
    "api-gateway/src/api/web/routes",
    "api-gateway/src/index/entry",
    "api-gateway/src/index/query",
    "ipfs/gateway/src/address",
    "ipfs/gateway/src/escape",
    "ipfs/gateway/src/format",
    "ipfs/gateway/src/media_type",
    "ipfs/ipns/src/",
    "ipfs/network/src/bitswap/message",
    "ipfs/network/src/dht/message",
    "ipfs/network/src/dht/position",
    "ipfs/network/src/dht/table",
    "ipfs-connector/src/network/choice",
    "ipfs/gateway/src/pages",
    "ipfs/gateway/src/range",
    "ipfs/site/src/redirects",
    "ipfs/unixfs/src/",
    "components/http/src/framing",
    "components/http/src/browser",
    "lib/base/src/query",
];

fn code_of(file: &str, text: &str) -> String {
    code(text).unwrap_or_else(|error| panic!("parse {file}: {error}"))
}

fn dependencies(folder: &str) -> Vec<String> {
    let manifest = std::fs::read_to_string(root().join(folder).join("Cargo.toml")).unwrap();
    let lines = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    lines
        .filter_map(|line| line.split(['.', ' ', '=']).next().map(str::to_owned))
        .filter(|name| !name.is_empty())
        .collect()
}

/// Dependencies may only point in this direction: foundations ← proto ← common ← components ← services, ctl ← tests ←
/// benchmarks. Services never depend on each other, and only the connector contains an IPFS node.
#[test]
fn crates_depend_in_one_direction() {
    let shared = [
        "lib/allocator",
        "lib/base",
        "lib/sqlite",
        "components/http",
        "components/doctor",
        "ipfs/unixfs",
        "proto",
        "common",
    ];
    let with = |more: &[&'static str]| [&shared[..], more].concat();
    let mut rules = vec![
        ("proto", vec!["lib/base"]),
        ("common", vec!["lib/base", "proto"]),
        ("components/http", vec!["common"]),
        ("components/doctor", vec!["proto", "common"]),
        ("components/backup", vec!["lib/sqlite", "ipfs/unixfs", "proto", "common"]),
        ("components/client", vec!["lib/base", "ipfs/unixfs", "proto"]),
        ("components/transfer", vec!["ipfs/unixfs", "proto", "common"]),
        ("consensus-svc", with(&["ipfs/ipns"])),
        ("monitor-svc", with(&[])),
        (
            "ipfs-connector",
            with(&["components/transfer", "ipfs/blockstore", "ipfs/network", "ipfs/node", "ipfs/gateway"]),
        ),
        ("api-gateway", with(&["components/backup", "components/transfer", "ipfs/gateway", "ipfs/site"])),
        ("ctl", with(&["components/backup", "components/client"])),
        ("install", [with(&["ctl"]), SERVICES.to_vec()].concat()),
        ("examples/rust", vec!["components/client"]),
        ("tests/support", vec![]),
        ("tests/runner", vec![]),
        ("tests/http", vec!["tests/support"]),
        ("tests", with(&["ctl", "ipfs/blockstore", "tests/support", "tests/http"])),
        ("tests/bench", with(&["ctl", "tests/support", "tests/http", "tests"])),
        ("tests/simulation", vec![]),
        ("tests/soak", with(&["components/client", "ctl", "tests/support", "tests/http", "tests"])),
    ];
    rules.extend(FOUNDATIONS.map(|(folder, allowed)| (folder, allowed.to_vec())));
    let name_of = |folder: &str| {
        let manifest = std::fs::read_to_string(root().join(folder).join("Cargo.toml")).unwrap();
        manifest.lines().find_map(|line| line.strip_prefix("name = ")).unwrap().trim_matches('"').to_owned()
    };
    let workspace = std::fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let members = workspace.split("members = [").nth(1).unwrap().split(']').next().unwrap();
    for member in members.split('"').skip(1).step_by(2) {
        assert!(rules.iter().any(|(folder, _)| *folder == member), "no rule for {member}");
    }
    for (folder, allowed) in &rules {
        let names = dependencies(folder);
        for (used, _) in rules.iter().filter(|(used, _)| names.contains(&name_of(used))) {
            assert!(allowed.contains(used), "{folder} depends on {used}");
        }
    }
}

/// The packages that `package` needs, directly or not, with every feature that any crate of the workspace turns on.
fn locked_dependencies(package: &str) -> BTreeSet<String> {
    let lock = std::fs::read_to_string(root().join("Cargo.lock")).unwrap();
    let mut found = BTreeSet::new();
    let mut pending = vec![package];
    while let Some(name) = pending.pop() {
        let head = format!("name = \"{name}\"\n");
        for entry in lock.split("[[package]]\n").filter(|entry| entry.starts_with(&head)) {
            for line in entry.lines().filter_map(|line| line.strip_prefix(" \"")) {
                let dependency = line.split([' ', '"']).next().unwrap();
                if found.insert(dependency.to_owned()) {
                    pending.push(dependency);
                }
            }
        }
    }
    found
}

/// Programs of other people compile everything that the client depends on.
#[test]
fn the_client_does_not_depend_on_the_libraries_of_the_services() {
    let client = locked_dependencies("pinfold-client");
    let gateway = locked_dependencies("api-gateway");
    for library in ["pinfold-common", "clap", "opentelemetry", "sqlx"] {
        assert!(gateway.contains(library), "the gateway does not use {library} either; update this list");
        assert!(!client.contains(library), "see `cargo tree -p pinfold-client -i {library}`");
    }
}

/// The public APIs must not use each other, so that an API can be added without changing the others.
#[test]
fn modules_of_the_gateway_depend_downwards() {
    const SHARED: [&str; 5] =
        ["api::downloads", "api::multipart", "api::pin_options", "api::pipeline", "api::revocation"];
    let all = [&SHARED[..], &["auth", "cluster", "config", "operations"]].concat();
    let [web, proxy] = ["api::web", "api::proxy"].map(|own| [&all[..], &[own]].concat());
    let allowed: [(&str, &[&str]); 17] = [
        ("api/dav", &all),
        ("api/web", &web),
        ("api/rest", &all),
        ("api/pinning", &all),
        ("api/proxy", &proxy),
        ("api/pipeline", &["api::revocation", "auth"]),
        ("api/grpc", &["api::revocation", "auth", "cluster", "operations"]),
        ("api/downloads", &["operations"]),
        ("api/multipart", &["operations"]),
        ("api/pin_options", &[]),
        ("api/revocation", &[]),
        ("operations", &["auth", "cluster", "index", "operations", "webhook"]),
        ("jobs/notifications", &["cluster", "webhook"]),
        ("index", &["index"]),
        ("cluster", &["cluster", "config"]),
        ("auth", &["auth", "config"]),
        ("certificates", &["acme_config", "cluster"]),
    ];
    for (module, below) in allowed {
        let files: Vec<_> = rust_files("api-gateway/src")
            .into_iter()
            .filter(|(file, _)| file.starts_with(&format!("api-gateway/src/{module}")) && !file.contains("tests"))
            .collect();
        assert!(!files.is_empty(), "no files in {module}; was it renamed?");
        for (file, text) in files {
            for used in code_of(&file, &text).split("crate::").skip(1) {
                assert!(below.iter().any(|name| used.starts_with(name)), "{file} uses {:.40}", used);
            }
        }
    }
}

/// The audit log must contain every change and the user who made it.
// guarantees: S6
#[test]
fn operations_that_change_something_are_in_the_audit_log() {
    const RESTRICTED: [&str; 6] = [
        "require(Permission::Pin)?",
        "require_own(Permission::Pin)?",
        "require(Permission::Admin)?",
        "require_publisher(",
        "require_admin_or_self(",
        "require_admin_or_person(",
    ];
    const READING: [&str; 6] =
        ["users", "removed_users", "tokens", "require_owner", "chosen_removals", "check_editable"];
    const RECORDING: [&str; 4] = ["audit::", "record_each(", "self.edit(", "self.configure_name("];
    let mut recorded = 0;
    for (file, text) in rust_files("api-gateway/src/operations").iter().filter(|(file, _)| !file.contains("tests")) {
        for function in code_of(file, text).split("fn ").skip(1) {
            let name = function.split(['(', '<']).next().unwrap_or_default();
            let is_restricted = RESTRICTED.iter().any(|check| function.contains(check));
            if is_restricted && !READING.contains(&name) {
                let is_recorded = RECORDING.iter().any(|call| function.contains(call));
                assert!(is_recorded, "{file}: {name} does not write to the audit log");
                recorded += 1;
            }
        }
    }
    assert!(recorded > 20, "only {recorded} operations found; does this test still match the code?");
}

/// Modules with the same parent must not import each other in a cycle.
#[test]
fn modules_have_no_import_cycles() {
    let mut cycles = Vec::new();
    for name in product() {
        let modules = Modules::of(&format!("{name}/src"));
        assert!(modules.len() > 10 || !SERVICES.contains(&name), "only {} modules found in {name}", modules.len());
        cycles.extend(modules.cycles().iter().map(|cycle| format!("{name}: {cycle}\n")));
    }
    assert!(cycles.is_empty(), "{} import cycles:\n{}", cycles.len(), cycles.concat());
}

/// openraft, sqlx, reqwest and axum may be used only in the modules that are listed for them.
#[test]
fn libraries_are_used_only_in_their_modules() {
    let rules: [(&str, &[&str]); 4] = [
        ("openraft", &["consensus-svc/src/raft/"]),
        (
            "sqlx",
            &[
                "consensus-svc/src/store/",
                "ipfs-connector/src/tracker/store",
                "ipfs/blockstore/",
                "ipfs/network/src/announce/store.rs",
                "lib/sqlite/",
                "components/backup/src/catalog.rs",
                "api-gateway/src/index/store/",
            ],
        ),
        (
            "reqwest",
            &[
                "ipfs-connector/src/kubo/",
                "lib/base/src/http_client.rs",
                "components/backup/",
                "ipfs/network/",
                "api-gateway/src/certificates/",
                "api-gateway/src/webhook/",
                "common/src/config/",
                "common/src/telemetry/export.rs",
                "components/client/src/transport/web.rs",
                "components/client/src/upload/inputs.rs",
                "ctl/src/commands/gateway.rs",
                "ctl/src/commands/import/",
            ],
        ),
        (
            "axum",
            &[
                "api-gateway/src/api/",
                "components/backup/src/tests/",
                "components/http/src/",
                "lib/base/src/streamed.rs",
                "ipfs/gateway/",
            ],
        ),
    ];
    for service in product() {
        for (file, text) in rust_files(&format!("{service}/src")) {
            for (library, modules) in rules.iter().filter(|(library, _)| text.contains(library)) {
                let code = code_of(&file, &text);
                let named = code.contains(&format!("{library}::")) || code.contains(&format!("use {library}"));
                assert!(!named || modules.iter().any(|module| file.starts_with(module)), "{file} uses {library}");
            }
        }
    }
}

/// Every background task of a service must be wrapped in `essential` or `finite`. Otherwise, the service would not
/// notice if the task ended.
#[test]
fn background_tasks_are_supervised() {
    for service in SERVICES {
        let file = format!("{service}/src/lib.rs");
        let code = code_of(&file, &std::fs::read_to_string(root().join(&file)).unwrap());
        let started = code.matches("spawn(").count();
        let watched = code.matches(".spawn(essential(").count() + code.matches(".spawn(finite(").count();
        assert!(started > 0 && started == watched, "{service}: {watched} of {started} tasks are supervised");
    }
}

/// Functions that make decisions must be pure: they must not do I/O, read a clock, use random numbers or be async. This
/// applies to the modules in `PURE`, and to every file whose documentation says that it is pure.
#[test]
fn decisions_are_pure_functions() {
    const FORBIDDEN: [&str; 11] = [
        "async",
        ".await",
        "Instant::now",
        "SystemTime::now",
        "Timestamp::now",
        "rand::",
        "std::fs",
        "tokio::",
        "TcpStream",
        "TcpListener",
        "UdpSocket",
    ];

    let files: Vec<(String, String)> = product()
        .flat_map(|name| rust_files(&format!("{name}/src")))
        .filter(|(file, _)| !file.contains("tests"))
        .collect();
    for module in PURE {
        assert!(files.iter().any(|(file, _)| file.starts_with(module)), "no files in {module}; was it renamed?");
    }
    let mut violations = Vec::new();
    for (file, text) in &files {
        let reads_blocks = ["ipfs/unixfs/src/content/", "ipfs/unixfs/src/edit/"].iter().any(|at| file.starts_with(at));
        let is_listed = PURE.iter().any(|module| file.starts_with(module)) && !reads_blocks;
        if is_listed || claims_to_be_pure(&module_docs(text)) {
            let code = code_of(file, text);
            let used = FORBIDDEN.iter().filter(|word| code.replace(".awaiting", "").contains(**word));
            violations.extend(used.map(|word| format!("{file} must be pure, but uses {word}")));
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Whether the documentation of a module says that the module itself is pure. A sentence about other items, such as
/// "`plan` has pure functions", does not count.
fn claims_to_be_pure(docs: &str) -> bool {
    let mut sentences = docs.split_inclusive(['.', ':']);
    sentences.any(|sentence| {
        let sentence = sentence.trim().to_lowercase();
        let is_claim = sentence.contains("pure") || sentence.contains("no i/o");
        is_claim && (sentence.starts_with("pure") || !sentence.contains('`'))
    })
}

#[test]
fn claims_of_purity_are_recognised() {
    for claim in ["Decides. Pure: reads a [`View`].", "Does no I/O.", "The decisions, as pure functions: …", "PURE"] {
        assert!(claims_to_be_pure(claim), "{claim}");
    }
    for other in ["Applies entries.", "All decisions are pure functions in [`plan`]."] {
        assert!(!claims_to_be_pure(other), "{other}");
    }
}

/// SQLite plans a statement with `LIMIT ?` again for each new value. It does not do this for `LIMIT +?`.
#[test]
fn bound_limits_do_not_cause_replanning() {
    let mut seen = 0;
    for service in product() {
        for (file, text) in rust_files(&format!("{service}/src")).into_iter().filter(|(_, text)| text.contains("LIMIT"))
        {
            let code = code_of(&file, &text);
            assert!(!code.contains("LIMIT ?"), "{file}: write LIMIT +? instead of LIMIT ?");
            seen += code.matches("LIMIT +?").count();
        }
    }
    assert!(seen > 0, "no LIMIT +? found; does this test still match the code?");
}
