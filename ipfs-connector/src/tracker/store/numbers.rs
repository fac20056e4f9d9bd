//! The numbers that stand for the tracker's enums on disk. Existing numbers must never change. In the columns `todo`
//! and `hold`, 0 means `None`.

use crate::tracker::plan::item::{Assignment, HoldReason, Operation, Ownership, PriorityClass};

impl Assignment {
    pub const fn number(self) -> i64 {
        match self {
            Assignment::Removed => 0,
            Assignment::Local => 1,
            Assignment::Leaving => 2,
            Assignment::Remote => 3,
            Assignment::Meta => 4,
        }
    }

    pub const fn from_number(number: i64) -> Option<Assignment> {
        match number {
            0 => Some(Assignment::Removed),
            1 => Some(Assignment::Local),
            2 => Some(Assignment::Leaving),
            3 => Some(Assignment::Remote),
            4 => Some(Assignment::Meta),
            _ => None,
        }
    }
}

impl Operation {
    pub const fn number(self) -> i64 {
        match self {
            Operation::Pin => 1,
            Operation::Unpin => 2,
        }
    }

    pub const fn from_number(number: i64) -> Option<Operation> {
        match number {
            1 => Some(Operation::Pin),
            2 => Some(Operation::Unpin),
            _ => None,
        }
    }
}

impl Ownership {
    pub const fn number(self) -> i64 {
        match self {
            Ownership::Unknown => 0,
            Ownership::Claimed => 1,
            Ownership::Foreign => 2,
            Ownership::Adopted => 3,
            Ownership::Inherited => 4,
            Ownership::Widened => 5,
        }
    }

    pub const fn from_number(number: i64) -> Option<Ownership> {
        match number {
            0 => Some(Ownership::Unknown),
            1 => Some(Ownership::Claimed),
            2 => Some(Ownership::Foreign),
            3 => Some(Ownership::Adopted),
            4 => Some(Ownership::Inherited),
            5 => Some(Ownership::Widened),
            _ => None,
        }
    }
}

impl HoldReason {
    pub const fn number(self) -> i64 {
        match self {
            HoldReason::Comparing => 1,
            HoldReason::Guarded => 2,
            HoldReason::Adopted => 3,
        }
    }

    pub const fn from_number(number: i64) -> Option<HoldReason> {
        match number {
            1 => Some(HoldReason::Comparing),
            2 => Some(HoldReason::Guarded),
            3 => Some(HoldReason::Adopted),
            _ => None,
        }
    }
}

impl PriorityClass {
    pub const fn number(self) -> i64 {
        match self {
            PriorityClass::New => 0,
            PriorityClass::Repin => 1,
            PriorityClass::Unpin => 2,
            PriorityClass::LateRetry => 3,
            PriorityClass::EarlyRetry => 4,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_maps_back_to_its_variant() {
        for assignment in
            [Assignment::Removed, Assignment::Local, Assignment::Leaving, Assignment::Remote, Assignment::Meta]
        {
            assert_eq!(Assignment::from_number(assignment.number()), Some(assignment));
        }
        for operation in [Operation::Pin, Operation::Unpin] {
            assert_eq!(Operation::from_number(operation.number()), Some(operation));
        }
        for ownership in [
            Ownership::Unknown,
            Ownership::Claimed,
            Ownership::Foreign,
            Ownership::Adopted,
            Ownership::Inherited,
            Ownership::Widened,
        ] {
            assert_eq!(Ownership::from_number(ownership.number()), Some(ownership));
        }
        for reason in [HoldReason::Comparing, HoldReason::Guarded, HoldReason::Adopted] {
            assert_eq!(HoldReason::from_number(reason.number()), Some(reason));
        }
    }
}
