//! The commands, apart from `doctor` and `dashboard`, which have their own folders.

pub(crate) mod admin;
pub(crate) mod call;
pub(crate) mod context;
pub(crate) mod inspect;
pub(crate) mod operate;
pub(crate) mod serve;
pub(crate) mod trust;
