//! Writes CIDs as the options `cid-base` and `upgrade-cidv0-in-output` ask for.

use cid::Version;
use cid::multibase::{self, Base};
use pinfold_common::ids::shorten;
use pinfold_common::query::Query;
use pinfold_common::{Cid, Error, Result};

const BASES: [(&str, Base); 21] = [
    ("base2", Base::Base2),
    ("base16", Base::Base16Lower),
    ("base16upper", Base::Base16Upper),
    ("base32", Base::Base32Lower),
    ("base32upper", Base::Base32Upper),
    ("base32pad", Base::Base32PadLower),
    ("base32padupper", Base::Base32PadUpper),
    ("base32hex", Base::Base32HexLower),
    ("base32hexupper", Base::Base32HexUpper),
    ("base32hexpad", Base::Base32HexPadLower),
    ("base32hexpadupper", Base::Base32HexPadUpper),
    ("base36", Base::Base36Lower),
    ("base36upper", Base::Base36Upper),
    ("base58btc", Base::Base58Btc),
    ("base58flickr", Base::Base58Flickr),
    ("base64", Base::Base64),
    ("base64pad", Base::Base64Pad),
    ("base64url", Base::Base64Url),
    ("base64urlpad", Base::Base64UrlPad),
    ("base8", Base::Base8),
    ("base10", Base::Base10),
];

#[derive(Clone, Copy, Debug)]
pub struct CidText {
    /// The base of CIDs with version 1.
    base: Base,
    /// Whether CIDs with version 0 are converted.
    upgrades: bool,
}

impl CidText {
    pub fn of(query: &Query<'_>) -> Result<CidText> {
        let base = match query.get("cid-base") {
            "" => None,
            name => Some(base_of_name(name).map_err(|error| error.context("parameter cid-base"))?),
        };
        // Version 0 is written in base58btc anyway.
        let upgrades = query.flag("upgrade-cidv0-in-output", base.is_some_and(|base| base != Base::Base58Btc))?;
        Ok(CidText { base: base.unwrap_or(Base::Base32Lower), upgrades })
    }

    /// Writes CIDs in the same way as `example`. `None` if that has version 0, or is no CID.
    pub fn like(example: &str) -> Option<CidText> {
        let base = Base::from_code(example.chars().next()?).ok()?;
        Some(CidText { base, upgrades: true })
    }

    pub fn write(self, cid: &Cid) -> String {
        match cid.version() {
            Version::V0 if !self.upgrades => cid.to_string(),
            Version::V0 | Version::V1 => multibase::encode(self.base, Cid::new_v1(cid.codec(), *cid.hash()).to_bytes()),
        }
    }
}

/// Parses the name of a base, or its prefix.
pub fn base_of_name(name: &str) -> Result<Base> {
    let found = BASES.iter().find(|(known, base)| *known == name || base.code().to_string() == name);
    found.map(|(_, base)| *base).ok_or_else(|| Error::invalid(format!("unknown base {:?}", shorten(name))))
}
