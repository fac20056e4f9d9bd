//! Reads the pins of a state export, and the pin objects after them, one JSON object at a time. Error messages
//! contain the line number.

use std::io::Read;

use pinfold_base::Privacy;
use pinfold_proto::types::{self, OwnerOptions, PinObject};
use prost::Message as _;

use crate::formats::json::PinJson;
use crate::formats::json_objects::Objects;
use crate::model::factors::Factors;
use crate::model::phrases::count;
use crate::model::pin::{
    MAX_NAME_BYTES, MAX_OWNERS, MAX_USER_ALLOCATIONS, Pin, PinOptions, PinType, check_depth, is_owner,
};
use crate::model::privacy::{PRIVATE_KEY, has_private_request};
use crate::model::request::Request;
use crate::model::requests::MAX_SAVED_REQUEST_BYTES;
use crate::{Error, Result};

/// Maximum size of one JSON object in an export. It is enough for a pin that all users have asked for.
const MAX_OBJECT_BYTES: u64 = 16 << 20;

/// A JSON object of an export.
pub enum Entry {
    Pin(Box<Pin>),
    PinObject(PinObject),
}

/// Iterates over the pins of an export. [`Pins::next_entry`] also returns the pin objects.
pub struct Pins<R: Read> {
    objects: Objects<R, PinJson>,
    defaults: Factors,
    /// Number of pins without a valid type, which are imported as ordinary pins. IPFS Cluster exports their type as
    /// `bad-type`.
    pub without_type: u64,
}

impl<R: Read> Pins<R> {
    /// Replication factors of 0 are replaced by `defaults`.
    pub fn new(reader: R, defaults: Factors) -> Pins<R> {
        Pins { objects: Objects::new(reader, MAX_OBJECT_BYTES), defaults, without_type: 0 }
    }

    fn entry(&mut self, mut object: PinJson) -> Result<Entry> {
        match object.pin_object.take() {
            Some(object) => object.try_into().map(Entry::PinObject),
            None => self.pin(object.private_pin.as_deref().unwrap_or(&object)).map(|pin| Entry::Pin(Box::new(pin))),
        }
    }

    fn pin(&mut self, object: &PinJson) -> Result<Pin> {
        let mut pin = object.to_pin()?;
        if pin.kind == PinType::Bad {
            pin.kind = PinType::Data;
            self.without_type += 1;
        }
        check_saved(pin, self.defaults)
    }

    /// Returns the next pin or pin object.
    pub fn next_entry(&mut self) -> Option<Result<Entry>> {
        let (line, object) = match self.objects.next()? {
            Ok(numbered) => numbered,
            Err(error) => return Some(Err(error)),
        };
        Some(self.entry(object).map_err(|error| error.context(format!("line {line}"))))
    }
}

impl<R: Read> Iterator for Pins<R> {
    type Item = Result<Pin>;

    fn next(&mut self) -> Option<Result<Pin>> {
        loop {
            match self.next_entry()? {
                Ok(Entry::Pin(pin)) => return Some(Ok(*pin)),
                Ok(Entry::PinObject(_)) => {}
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

/// Counts the pins of an export that have private requests, and makes them ordinary if the user wants that.
pub struct PrivatePins {
    are_made_ordinary: bool,
    count: u64,
}

impl PrivatePins {
    pub fn new(are_made_ordinary: bool) -> PrivatePins {
        PrivatePins { are_made_ordinary, count: 0 }
    }

    pub fn prepare(&mut self, mut pin: types::Pin) -> types::Pin {
        self.count += u64::from(has_private_request(&pin));
        if self.are_made_ordinary {
            pin.options.iter_mut().for_each(|options| options.private = None);
            pin.owner_options.iter_mut().for_each(|entry| entry.private = false);
            pin.asks_network = false;
        }
        pin
    }

    /// What the user must know about the export.
    pub fn note(&self) -> Option<String> {
        let pins = count(self.count, "private pin");
        match (self.count, self.are_made_ordinary) {
            (0, _) => None,
            (_, true) => Some(format!("wrote {pins} like public ones; an import makes them public")),
            (_, false) => Some(format!(
                "wrote {pins} in a form that only Pinfold 0.6.0 or later imports; --without-privacy writes ordinary pins"
            )),
        }
    }
}

/// Checks a pin from an export or a backup. Replication factors of 0 are replaced by `defaults`.
pub fn check_saved(mut pin: Pin, defaults: Factors) -> Result<Pin> {
    if pin.options.metadata.get(PRIVATE_KEY).is_some_and(|value| value == "true") {
        pin.options.metadata.remove(PRIVATE_KEY);
        pin.options.privacy = Some(Privacy::Private);
        pin.owner_options.iter_mut().for_each(|entry| entry.private = true);
    }
    let options = &mut pin.options;
    let factors = Factors::new(options.replication_factor_min, options.replication_factor_max, defaults)?;
    options.replication_factor_min = factors.min;
    options.replication_factor_max = factors.max;
    check_depth(pin.kind, pin.max_depth)?;

    if pin.owners.len() > MAX_OWNERS + 1 || pin.owners.iter().any(|owner| !is_owner(owner)) {
        return Err(Error::invalid("owners: too many or too long"));
    }
    if pin.file_name.len() > MAX_NAME_BYTES {
        return Err(Error::invalid("file_name: too long"));
    }
    if pin.owner_options.len() > 2 * (MAX_OWNERS + 1) {
        return Err(Error::invalid("owner_options: too many"));
    }
    for entry in &mut pin.owner_options {
        let min = entry.replication_factor_min;
        let max = entry.replication_factor_max;
        let factors = Factors::new(min, max, defaults).map_err(|error| error.context("owner_options"))?;
        entry.replication_factor_min = factors.min;
        entry.replication_factor_max = factors.max;
        check_depth(pin.kind, entry.max_depth).map_err(|error| error.context("owner_options"))?;
        check_request(entry).map_err(|error| error.context("owner_options"))?;
    }
    if pin.owner_options.iter().map(OwnerOptions::encoded_len).sum::<usize>() > MAX_SAVED_REQUEST_BYTES {
        return Err(Error::invalid("owner_options: too large"));
    }

    // Check the limits that apply to every stored pin.
    PinOptions::try_from(pinfold_proto::types::PinOptions::from(pin.options.clone()))?;
    Ok(pin)
}

fn check_request(entry: &OwnerOptions) -> Result<()> {
    let request = Request::of_entry(entry, entry.labels.clone().unwrap_or_default());
    if request.labels.file_name.len() > MAX_NAME_BYTES || request.chosen_peers.len() > MAX_USER_ALLOCATIONS {
        return Err(Error::invalid("a file name is too long, or too many peers are chosen"));
    }
    PinOptions::try_from(request.options())?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const FACTORS: Factors = Factors { min: 2, max: 3 };

    fn object(more: &str) -> String {
        format!(r#"{{"cid":"bafkqaaa","type":"pin","max_depth":-1{more}}}"#)
    }

    fn read(text: &str) -> Result<Vec<Pin>> {
        Pins::new(text.as_bytes(), FACTORS).collect()
    }

    /// Missing fields get the same defaults as in IPFS Cluster.
    #[test]
    fn any_white_space_separates_objects() {
        let several = format!("{}\n\n {} {}", object(""), object("").replace(',', ",\n  "), object(""));
        assert_eq!(read(&several).unwrap().len(), 3);
        assert_eq!(read("").unwrap().len(), 0);
        let pin = read(r#"{"cid":"bafkqaaa"}"#).unwrap().remove(0);
        assert_eq!((pin.max_depth, pin.kind), (0, PinType::Data));
        assert_eq!((pin.options.replication_factor_min, pin.options.replication_factor_max), (2, 3));
        let mut pins = Pins::new(r#"{"cid":"bafkqaaa","type":"bad-type"}"#.as_bytes(), FACTORS);
        assert!(pins.next().unwrap().is_ok());
        assert_eq!(pins.without_type, 1);
    }

    /// IPFS nodes cannot pin to a limited depth, so such pins are rejected. Special pin types of IPFS Cluster are
    /// exempt, because they use `max_depth` differently.
    #[test]
    fn unsupported_depths_are_rejected() {
        for depth in [1, 2, 7, -2] {
            let text = format!("{}\n{{\"cid\":\"bafkqaaa\",\"type\":\"pin\",\"max_depth\":{depth}}}", object(""));
            let error = read(&text).unwrap_err();
            assert_eq!(error.message, format!("line 2: max_depth: {depth} is neither -1 nor 0"));
        }
        let shard = r#"{"cid":"bafkqaaa","type":"shard-pin","max_depth":1}"#;
        assert_eq!(read(shard).unwrap()[0].max_depth, 1);
    }

    // guarantees: I6
    #[test]
    fn invalid_objects_are_reported_with_their_line() {
        let good = object("");
        for (bad, says) in [
            ("{", "key must be"),
            ("nonsense", "expected"),
            ("[{}]", "cid: missing"),
            (r#"{"cid":"bafkq"}"#, "cid"),
            (r#"{"type":"pin"}"#, "cid: missing"),
            (r#"{"cid":{"/":"bafkqaaa"}}"#, "invalid type"),
            (r#"{"cid":"bafkqaaa","allocations":["x"]}"#, "allocations"),
            (r#"{"cid":"bafkqaaa","replication_factor_min":3,"replication_factor_max":2}"#, "replication_factor_min"),
            (r#"{"cid":"bafkqaaa","expire_at":"soon"}"#, "could not be parsed"),
        ] {
            let error = read(&format!("{good}\n{good}\n{bad}\n{good}\n")).unwrap_err();
            let line = if bad == "{" { 4 } else { 3 };
            assert!(error.message.starts_with(&format!("line {line}: ")), "{bad}: {error}");
            assert!(error.message.contains(says), "{bad}: {error}");
        }
        let long = object(&format!(r#","name":"{}""#, "x".repeat(17 << 20)));
        let error = read(&format!("{good}\n{long}")).unwrap_err();
        assert!(error.message.starts_with("line 2: ") && error.message.contains("more than"), "{error}");
        let name = object(&format!(r#","name":"{}""#, "x".repeat(2000)));
        assert!(read(&name).unwrap_err().message.starts_with("line 1: name"));
    }
}
