//! Saves a peer that is alone from asking where each small upload goes. The answer stays the same until its disk is
//! full, and its connector notices that by itself.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pinfold_proto::consensus::{AllocateCall, AllocateReply};

const LIFETIME: Duration = Duration::from_millis(250);

#[derive(Default)]
pub struct LastAllocation(Mutex<Option<Answered>>);

struct Answered {
    request: AllocateCall,
    reply: AllocateReply,
    at: Instant,
}

impl LastAllocation {
    pub fn get(&self, request: &AllocateCall) -> Option<AllocateReply> {
        let last = self.0.lock();
        let valid = last.as_ref().filter(|last| last.request == *request && last.at.elapsed() < LIFETIME)?;
        Some(valid.reply.clone())
    }

    pub fn set(&self, request: AllocateCall, reply: AllocateReply) {
        *self.0.lock() = Some(Answered { request, reply, at: Instant::now() });
    }
}
