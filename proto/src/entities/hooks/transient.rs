//! State of features that is neither replicated nor stored. It is lost when its entity
//! moves or leaves memory.

use std::any::Any;
use std::fmt::Debug;

/// At most one value of each type. A value costs nothing before its first use.
#[derive(Debug, Default)]
pub struct Transient(Vec<Box<dyn Value>>);

trait Value: Any + Debug + Send + Sync {
    fn boxed(&self) -> Box<dyn Value>;
}

impl<T: Any + Clone + Debug + Send + Sync> Value for T {
    fn boxed(&self) -> Box<dyn Value> {
        Box::new(self.clone())
    }
}

impl Transient {
    /// The value of this type, if it has been used.
    pub fn existing<T: Any>(&mut self) -> Option<&mut T> {
        self.0
            .iter_mut()
            .find_map(|value| (&mut **value as &mut dyn Any).downcast_mut())
    }

    /// As [`Self::existing`], for reading.
    pub fn get<T: Any>(&self) -> Option<&T> {
        self.0
            .iter()
            .find_map(|value| (&**value as &dyn Any).downcast_ref())
    }

    /// The value of this type. The first use creates the default.
    pub fn value<T: Any + Clone + Debug + Default + Send + Sync>(&mut self) -> &mut T {
        if self.existing::<T>().is_none() {
            self.0.push(Box::new(T::default()));
        }
        self.existing().expect("the value was just added")
    }
}

impl Clone for Transient {
    fn clone(&self) -> Self {
        Self(self.0.iter().map(|value| (**value).boxed()).collect())
    }
}
