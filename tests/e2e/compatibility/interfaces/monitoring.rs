//! Describes the metrics and the codes of findings. It reads the source code, because a running peer shows many of them
//! only after a failure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pinfold_tests::sources::{parse, root, rust_files};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::ToTokens as _;

use super::Facts;

const FOLDERS: [&str; 9] =
    ["lib", "ipfs", "common", "components", "consensus-svc", "monitor-svc", "ipfs-connector", "api-gateway", "ctl"];
const FINDING: &str = "finding ";

/// The tokens of one argument of a call.
type Argument = Vec<String>;

pub fn describe(source: &Path) -> Facts {
    let mut facts = Facts::new();
    for folder in FOLDERS {
        for (file, text) in rust_files(source.join(folder).to_str().unwrap()) {
            let inner = Path::new(&file).strip_prefix(source).unwrap_or(Path::new(&file));
            let is_test = inner.iter().any(|part| part == "tests" || part == "tests.rs");
            let is_relevant =
                ["counter!", "gauge!", "histogram!", "Finding::new"].iter().any(|call| text.contains(call));
            if is_relevant && !is_test {
                facts.extend(describe_file(&text).unwrap_or_else(|problem| panic!("{file}: {problem}")));
            }
        }
    }
    facts
}

fn describe_file(text: &str) -> Result<Facts, String> {
    let file = parse(text).map_err(|error| error.to_string())?;
    let constants = constants(&file);
    let text_of = |argument: &Argument| {
        let token = constants.get(&argument[0]).unwrap_or(&argument[0]);
        let literal = syn::parse_str::<syn::LitStr>(token);
        literal
            .map(|literal| literal.value())
            .map_err(|_| format!("{token} must be a string, or a constant of this file"))
    };

    let mut facts = Facts::new();
    for kind in ["counter", "gauge", "histogram"] {
        for arguments in calls(file.to_token_stream(), &[kind, "!"]) {
            let mut labels = arguments[1..].iter().map(text_of).collect::<Result<Vec<_>, _>>()?;
            labels.sort();
            facts.insert(format!("metric {}{{{}}}: {kind}", text_of(&arguments[0])?, labels.join(", ")));
        }
    }
    for arguments in calls(file.to_token_stream(), &["Finding", ":", ":", "new"]) {
        facts.insert(format!("{FINDING}{}", text_of(&arguments[1])?));
    }
    Ok(facts)
}

/// The source code of each constant, by its name.
fn constants(file: &syn::File) -> BTreeMap<String, String> {
    let mut constants = BTreeMap::new();
    for item in &file.items {
        if let syn::Item::Const(constant) = item {
            constants.insert(constant.ident.to_string(), constant.expr.to_token_stream().to_string());
        }
    }
    constants
}

/// The arguments of each call that follows these tokens. A syntax tree would lack the calls inside of macros.
fn calls(tokens: TokenStream, callee: &[&str]) -> Vec<Vec<Argument>> {
    let mut found = Vec::new();
    let mut before: Vec<String> = Vec::new();
    for token in tokens {
        let TokenTree::Group(group) = token else {
            before.push(token.to_string());
            continue;
        };
        let last = &before[before.len().saturating_sub(callee.len())..];
        if group.delimiter() == Delimiter::Parenthesis && last == callee {
            let inside: Vec<String> = group.stream().into_iter().map(|token| token.to_string()).collect();
            let arguments = inside.split(|token| token == ",").filter(|argument| !argument.is_empty());
            found.push(arguments.map(<[String]>::to_vec).collect());
        }
        found.extend(calls(group.stream(), callee));
        before.clear();
    }
    found
}

#[test]
fn names_labels_and_codes_are_found_but_never_guessed() {
    let text = r#"
        const KIND: &str = "clock";
        fn run() {
            select! { () = tick() => metrics::counter!("ticks", "to" => pick(1, 2), "from" => "here").increment(1) }
            vec![Finding::new(Risk, KIND, what), Finding::new(Risk, "disk", what)];
        }"#;
    let facts = Vec::from_iter(describe_file(text).unwrap());
    assert_eq!(facts, ["finding clock", "finding disk", "metric ticks{from, to}: counter"]);
    assert!(describe_file("fn run() { gauge!(name); }").unwrap_err().contains("name must be a string"));
}

#[test]
fn the_reference_explains_every_code_of_a_finding() {
    let page = std::fs::read_to_string(root().join("docs/reference/health.md")).unwrap();
    let facts = describe(&root());
    let codes = facts.iter().filter_map(|fact| fact.strip_prefix(FINDING));
    let missing: BTreeSet<&str> = codes.filter(|code| !page.contains(&format!("`{code}`"))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
