//! Tests of consensus-svc over real connections.

mod catching_up;
mod harness;
mod joining;
mod mirror_pins;
mod one_peer;
mod pin_stream;
mod removing;
mod returning;
mod secret;
mod state;
mod switching;
mod three_peers;
mod upgrading;
