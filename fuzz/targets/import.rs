//! Reads the pins of a state export, as `state import` does. Each accepted pin must be valid in the replicated state.

#![no_main]

use pinfold_common::formats::export::Pins;
use pinfold_common::model::factors::Factors;
use pinfold_common::model::pin::Pin;
use pinfold_fuzz::fuzz_target;
use pinfold_proto::types;

fuzz_target!(|data: &[u8]| {
    for pin in Pins::new(data, Factors { min: 2, max: 3 }) {
        let Ok(pin) = pin else { return };
        let stored = types::Pin::from(pin.clone());
        let read = Pin::try_from(stored.clone()).expect("a valid pin");
        assert_eq!(types::Pin::from(read), stored);
    }
});
