//! Finds the links in DAG-JSON without decoding its values. A link is `{"/": "<cid>"}`, whereas `{"/": {"bytes": …}}` is
//! binary data.

use pinfold_base::ids::{MAX_CID_TEXT_BYTES, shorten};
use serde::de::IgnoredAny;

use super::{Add, Target};
use crate::document::json_tokens;

pub fn scan(data: &[u8], add: Add<'_>) -> Result<(), String> {
    serde_json::from_slice::<IgnoredAny>(data).map_err(|error| shorten(&error.to_string()))?;
    let text = |token: &[u8]| serde_json::from_slice::<String>(token).ok();
    let mut recent: [&[u8]; 5] = [b""; 5];
    for token in json_tokens(data) {
        recent.rotate_left(1);
        recent[4] = token;
        if let [b"{", key, b":", value @ [b'"', ..], b"}"] = recent
            && text(key).as_deref() == Some("/")
        {
            // Check the length first, because the time to decode base58 grows with the square of the length.
            let link = text(value).filter(|link| link.len() <= MAX_CID_TEXT_BYTES).ok_or("link: not a CID")?;
            add(link.parse::<Target>().map_err(|error| format!("link: {error}"))?)?;
        }
    }
    Ok(())
}
