//! Combines the section `observations.tracing` with the standard variables of OpenTelemetry. Our settings take precedence.

use reqwest::Url;

use super::{File, Origin};
use crate::security::tls::ServiceKind;
use crate::telemetry::export::{Export, Protocol};
use crate::{Error, Result};

const ENDPOINT: &str = "observations.tracing.otlp_endpoint";
const PROTOCOL: &str = "observations.tracing.otlp_protocol";
const SAMPLING: &str = "observations.tracing.sampling_prob";
const SERVICE_NAME: &str = "observations.tracing.service_name";
const GRPC_PORT: u16 = 4317;
const HTTP_PORT: u16 = 4318;
const HTTP_PATH: &str = "/v1/traces";

/// Returns the value of an environment variable, unless it is missing or empty.
type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

impl File {
    /// Returns `None` if tracing is off.
    pub(super) fn trace_export(&self, service: ServiceKind) -> Result<Option<Export>> {
        let variable = |name: &str| Some(std::env::var(name).ok()?.trim().to_owned()).filter(|text| !text.is_empty());
        self.trace_export_with(service, &variable)
    }

    fn trace_export_with(&self, service: ServiceKind, variable: Variables<'_>) -> Result<Option<Export>> {
        let sampling = self.number(SAMPLING)?;
        if sampling < 0.0 {
            return Err(Error::invalid(format!("{SAMPLING}: must not be negative")));
        }
        let own_name = format!("{}/{}", self.string(SERVICE_NAME)?, service.name());
        let (endpoint, protocol) = self.collector(variable)?;
        let is_disabled = variable("OTEL_SDK_DISABLED").is_some_and(|value| value.eq_ignore_ascii_case("true"))
            || variable("OTEL_TRACES_EXPORTER").is_some_and(|value| value.eq_ignore_ascii_case("none"));
        if !self.bool("observations.tracing.enable_tracing")? || is_disabled {
            return Ok(None);
        }
        if !has_scheme(&self.string(ENDPOINT)?) {
            return Err(Error::invalid(format!("{ENDPOINT}: must begin with http:// or https://")));
        }
        let attributes = variable("OTEL_RESOURCE_ATTRIBUTES").unwrap_or_default();
        let is_named = variable("OTEL_SERVICE_NAME").is_some()
            || attributes.split(',').any(|pair| pair.trim().starts_with("service.name="));
        Ok(Some(Export {
            endpoint,
            protocol,
            sampling: (self.is_chosen(SAMPLING)? || variable("OTEL_TRACES_SAMPLER").is_none()).then_some(sampling),
            service_name: (self.is_chosen(SERVICE_NAME)? || !is_named).then_some(own_name),
            peername: self.peername()?,
        }))
    }

    /// A default in the file is no choice, because `ctl init` writes it there.
    fn is_chosen(&self, key: &str) -> Result<bool> {
        Ok(matches!(self.origin(key), Origin::Variable(_)) || self.value(key)? != File::defaults().value(key)?)
    }

    /// The whole URL to which spans are sent, and its protocol.
    fn collector(&self, variable: Variables<'_>) -> Result<(String, Protocol)> {
        let own = self.string(ENDPOINT)?;
        let named = match self.string(PROTOCOL)?.as_str() {
            "" => ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"]
                .into_iter()
                .find_map(|name| Protocol::parse(&variable(name)?))
                // The variable may be meant for another collector than the one in our setting.
                .filter(|_| !self.is_present(ENDPOINT) || port(&own) != Some(GRPC_PORT)),
            name => Some(
                Protocol::parse(name)
                    .ok_or_else(|| Error::invalid(format!("{PROTOCOL}: must be grpc or http/protobuf")))?,
            ),
        };
        if self.is_present(ENDPOINT) {
            let is_http = port(&own) == Some(HTTP_PORT) || own.ends_with(HTTP_PATH);
            return Ok(below(&own, named.unwrap_or(if is_http { Protocol::Http } else { Protocol::Grpc })));
        }

        let is_insecure = variable("OTEL_EXPORTER_OTLP_TRACES_INSECURE")
            .or_else(|| variable("OTEL_EXPORTER_OTLP_INSECURE"))
            .is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let scheme = if is_insecure { "http" } else { "https" };
        let url_in = |name| variable(name).map(|url| if has_scheme(&url) { url } else { format!("{scheme}://{url}") });
        let protocol_of =
            |url: &str| named.unwrap_or(if port(url) == Some(GRPC_PORT) { Protocol::Grpc } else { Protocol::Http });
        if let Some(url) = url_in("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") {
            let protocol = protocol_of(&url);
            return Ok((url, protocol));
        }
        let default = if named == Some(Protocol::Http) { format!("http://127.0.0.1:{HTTP_PORT}") } else { own };
        let base = url_in("OTEL_EXPORTER_OTLP_ENDPOINT").unwrap_or(default);
        Ok(below(&base, protocol_of(&base)))
    }
}

fn has_scheme(url: &str) -> bool {
    url.starts_with("http://") || url.starts_with("https://")
}

fn port(url: &str) -> Option<u16> {
    Url::parse(url).ok()?.port()
}

fn below(base: &str, protocol: Protocol) -> (String, Protocol) {
    if protocol == Protocol::Grpc || base.ends_with(HTTP_PATH) {
        return (base.to_owned(), protocol);
    }
    (format!("{}{HTTP_PATH}", base.trim_end_matches('/')), protocol)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn export(settings: &[(&str, Value)], variables: &str) -> Option<Export> {
        let enabled = File::defaults().with("observations.tracing.enable_tracing", json!(true));
        let file = settings.iter().fold(enabled, |file, (key, value)| file.with(key, value.clone()));
        let variables = variables.replace('…', "OTEL_EXPORTER_OTLP_");
        let variable =
            |name: &str| variables.split(' ').find_map(|pair| Some(pair.strip_prefix(&format!("{name}="))?.to_owned()));
        file.trace_export_with(ServiceKind::Monitor, &variable).unwrap()
    }

    #[test]
    fn variables_name_the_collector_unless_a_setting_does() {
        use Protocol::{Grpc, Http};
        for (setting, variables, endpoint, protocol) in [
            (None, "", "http://127.0.0.1:4317", Grpc),
            (None, "…PROTOCOL=http/protobuf", "http://127.0.0.1:4318/v1/traces", Http),
            (None, "…ENDPOINT=https://a/otlp/", "https://a/otlp/v1/traces", Http),
            (None, "…ENDPOINT=a:4317 …INSECURE=true", "http://a:4317", Grpc),
            (None, "…ENDPOINT=https://a …PROTOCOL=grpc", "https://a", Grpc),
            (None, "…ENDPOINT=http://a …TRACES_ENDPOINT=http://b/c", "http://b/c", Http),
            (Some("https://own"), "…ENDPOINT=http://a", "https://own", Grpc),
            (Some("http://own:4317"), "…PROTOCOL=http/protobuf", "http://own:4317", Grpc),
            (Some("http://own:4318"), "", "http://own:4318/v1/traces", Http),
        ] {
            let found = export(setting.map(|url| (ENDPOINT, json!(url))).as_slice(), variables).unwrap();
            assert_eq!((found.endpoint.as_str(), found.protocol), (endpoint, protocol), "{variables}");
        }
    }

    #[test]
    fn variables_replace_the_defaults_that_init_writes() {
        let variables = "OTEL_SERVICE_NAME=pins OTEL_TRACES_SAMPLER=always_on";
        let written = export(&[(SAMPLING, json!(0.3)), (SERVICE_NAME, json!("cluster-daemon"))], variables).unwrap();
        assert_eq!((written.sampling, written.service_name), (None, None));
        let chosen = export(&[(SAMPLING, json!(0.5)), (SERVICE_NAME, json!("a"))], variables).unwrap();
        assert_eq!((chosen.sampling, chosen.service_name.as_deref()), (Some(0.5), Some("a/monitor-svc")));
        assert_eq!(export(&[], "OTEL_SDK_DISABLED=True"), None);
    }
}
