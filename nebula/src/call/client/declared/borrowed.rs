//! Types that a method takes by reference. The client sends an owned copy, and the server passes
//! the method a reference to that copy.

use std::borrow::Borrow as _;
use std::marker::PhantomData;
use std::ops::Deref;

use nebula_codec::Format;
use nebula_codec::wire::{Wire, decode};
use nebula_codec::write::write;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::probe::{Code, next_level};

/// How a borrowed `T` is copied.
pub trait Lends<T: ?Sized> {
    /// The type that is sent.
    type Owned;

    /// Copies the value.
    fn copy(value: &T) -> Self::Owned;
    /// Borrows the copy.
    fn lend(owned: &Self::Owned) -> &T;
}

/// Selects how a borrowed `T` is copied, by autoderef specialization: see `probe`.
#[derive(Debug)]
pub struct BorrowProbe<T: ?Sized, const LEVEL: u8 = 0>(PhantomData<fn(&T)>);

impl<T: ?Sized> BorrowProbe<T> {
    /// The probe.
    pub const NEW: Self = Self(PhantomData);
}

next_level!(BorrowProbe<T: ?Sized> 0);

impl<T: ToOwned + ?Sized> BorrowProbe<T, 0> {
    /// The type can be cloned.
    pub fn nebula_code(&self) -> Code<0> {
        Code
    }
}

impl<T: ?Sized> BorrowProbe<T, 1> {
    /// The type is copied with serde.
    pub fn nebula_code(&self) -> Code<1> {
        Code
    }
}

impl<T: ToOwned + ?Sized> Lends<T> for Code<0> {
    type Owned = T::Owned;

    fn copy(value: &T) -> T::Owned {
        value.to_owned()
    }

    fn lend(owned: &T::Owned) -> &T {
        owned.borrow()
    }
}

impl<T: Wire> Lends<T> for Code<1> {
    type Owned = SerdeCopy<T>;

    fn copy(value: &T) -> SerdeCopy<T> {
        SerdeCopy::new(value)
    }

    fn lend(owned: &SerdeCopy<T>) -> &T {
        owned.get()
    }
}

impl<T: Wire> Lends<[T]> for Code<1> {
    type Owned = SerdeCopy<Vec<T>>;

    fn copy(value: &[T]) -> SerdeCopy<Vec<T>> {
        SerdeCopy::new(value)
    }

    fn lend(owned: &SerdeCopy<Vec<T>>) -> &[T] {
        owned.get()
    }
}

/// The copy of a value without `Clone`, or the reason why serde cannot copy it. On the wire it is a
/// plain `T`.
#[derive(Debug)]
pub struct SerdeCopy<T>(Result<T, String>);

impl<T: Wire> SerdeCopy<T> {
    fn new(value: &(impl Serialize + ?Sized)) -> Self {
        let mut bytes = Vec::new();
        let written = write(value, Format::Cbor, &mut bytes).map_err(|error| error.to_string());
        Self(written.and_then(|()| decode(&bytes, Format::Cbor).map_err(|error| error.to_string())))
    }

    /// Can panic only if the call bypasses serialization. The call then fails as for any handler
    /// panic.
    fn get(&self) -> &T {
        self.0.as_ref().unwrap_or_else(|reason| panic!("cannot copy a borrowed argument: {reason}"))
    }
}

impl<T: Serialize> Serialize for SerdeCopy<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_ref().map_err(S::Error::custom)?.serialize(serializer)
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for SerdeCopy<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::deserialize(deserializer).map(|value| Self(Ok(value)))
    }
}
