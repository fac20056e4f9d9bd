//! The model as text: JSON, exports and shared lists.

pub mod departure;
pub mod export;
pub mod gateway_url;
pub mod json;
pub mod json_objects;
pub mod pin_object;
pub mod shared_list;
