//! Declares a struct of settings together with its default values.

/// Declares a struct and implements [`Default`] for it.
///
/// A field has the form `name: Type = value,`. A field without a value gets the
/// default of its type.
#[macro_export]
macro_rules! with_defaults {
    (@value) => { Default::default() };
    (@value $value:expr) => { $value };
    ($(#[$meta:meta])* $vis:vis struct $name:ident {
        $($(#[$field_meta:meta])* $field_vis:vis $field:ident: $type:ty $(= $value:expr)?,)*
    }) => {
        $(#[$meta])*
        $vis struct $name {
            $($(#[$field_meta])* $field_vis $field: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self { $($field: $crate::with_defaults!(@value $($value)?),)* }
            }
        }
    };
}
