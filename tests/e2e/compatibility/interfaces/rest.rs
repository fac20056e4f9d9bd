//! Describes the REST API by its OpenAPI document. A test of the gateway compares that document with the routes.

use serde_json::Value;

use super::{Facts, REQUIRES};

pub fn describe(document: &Value) -> Facts {
    let mut facts = Facts::new();
    for (path, methods) in entries(&document["paths"]) {
        for (method, operation) in entries(methods) {
            add_route(&mut facts, &format!("rest {} {path}", method.to_uppercase()), operation, document);
        }
    }
    for (name, schema) in entries(&document["components"]["schemas"]) {
        add_schema(&mut facts, &format!("rest schema {name}"), schema);
    }
    facts
}

fn add_route(facts: &mut Facts, route: &str, operation: &Value, document: &Value) {
    facts.insert(route.to_owned());
    facts.insert(format!("{route}: role {}", operation["x-role"].as_str().unwrap_or("none")));
    for parameter in items(&operation["parameters"]).map(|parameter| resolved(parameter, document)) {
        let name = format!("{} {}", parameter["in"].as_str().unwrap(), parameter["name"].as_str().unwrap());
        if parameter["required"] == true {
            facts.insert(format!("{route}{REQUIRES}{name}"));
        }
        add_schema(facts, &format!("{route}: {name}"), &parameter["schema"]);
    }
    if operation["requestBody"]["required"] == true {
        facts.insert(format!("{route}{REQUIRES}a body"));
    }
    add_body(facts, &format!("{route}: request"), &operation["requestBody"]);
    for (status, response) in entries(&operation["responses"]) {
        add_body(facts, &format!("{route}: status {status}"), resolved(response, document));
    }
}

fn add_body(facts: &mut Facts, subject: &str, body: &Value) {
    if !body.is_null() && body["content"].is_null() {
        facts.insert(subject.to_owned());
    }
    for (media_type, content) in entries(&body["content"]) {
        // `x-line-schema` describes each line of a stream.
        for (kind, schema) in entries(content).filter(|(kind, _)| kind.ends_with("schema")) {
            add_schema(facts, &format!("{subject} {media_type} {kind}"), schema);
        }
    }
}

fn add_schema(facts: &mut Facts, subject: &str, schema: &Value) {
    for (keyword, value) in entries(schema) {
        match keyword.as_str() {
            "type" | "format" | "$ref" => {
                facts.extend([format!("{subject} is {}", value.to_string().replace('"', ""))])
            }
            "enum" => facts.extend(items(value).map(|item| format!("{subject} can be {item}"))),
            "required" => facts.extend(items(value).map(|name| format!("{subject} always has {name}"))),
            "properties" => entries(value).for_each(|(name, own)| add_schema(facts, &format!("{subject}.{name}"), own)),
            "items" => add_schema(facts, &format!("{subject}[]"), value),
            "additionalProperties" => add_schema(facts, &format!("{subject}.*"), value),
            "allOf" | "oneOf" | "anyOf" => items(value).for_each(|part| add_schema(facts, subject, part)),
            _ => {}
        }
    }
}

fn resolved<'a>(value: &'a Value, document: &'a Value) -> &'a Value {
    value["$ref"].as_str().map_or(value, |target| document.pointer(&target[1..]).expect("a valid reference"))
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}
