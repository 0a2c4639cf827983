//! One declaration for both conversions between a struct of core and its message.

/// Implements the conversions. Both are struct literals, so a field that the declaration lacks does not compile.
///
/// | part | fields |
/// | --- | --- |
/// | `same` | have one name on both sides, and are converted with `Into` |
/// | `collections` | have one name, and their items are converted with `Into` |
/// | `renamed` | have one type, and two names: `CORE = WIRE` |
/// | `read` and `write` | all others, by hand; `try_read` instead of `read` implements `TryFrom`, and may use `?` |
macro_rules! convert_fields {
    ($core:ident = $wire:ty { $($parts:tt)* }) => {
        convert_fields!($core = $wire { $($parts)* } read(wire) {} write(core) {});
    };
    ($core:ident = $wire:ty { $($parts:tt)* } read($from:ident) $read:tt write $($write:tt)*) => {
        impl From<$wire> for $core {
            fn from($from: $wire) -> Self {
                convert_fields!(@literal $from $read $($parts)*)
            }
        }
        convert_fields!(@write $core = $wire, $($write)* $($parts)*);
    };
    ($core:ident = $wire:ty { $($parts:tt)* } try_read($from:ident) $read:tt write $($write:tt)*) => {
        impl TryFrom<$wire> for $core {
            type Error = $crate::convert::Error;

            fn try_from($from: $wire) -> Result<Self, Self::Error> {
                Ok(convert_fields!(@literal $from $read $($parts)*))
            }
        }
        convert_fields!(@write $core = $wire, $($write)* $($parts)*);
    };
    (
        @literal $from:ident { $($by_hand:tt)* }
        same: $($same:ident),+; $(collections: $($list:ident),+;)? $(renamed: $($own:ident = $other:ident),+;)?
    ) => {
        Self {
            $($by_hand)*
            $($same: $from.$same.into(),)+
            $($($list: $from.$list.into_iter().map(Into::into).collect(),)+)?
            $($($own: $from.$other,)+)?
        }
    };
    (
        @write $core:ident = $wire:ty, ($from:ident) $write:tt
        same: $($same:ident),+; $(collections: $($list:ident),+;)? $(renamed: $($own:ident = $other:ident),+;)?
    ) => {
        impl From<$core> for $wire {
            fn from($from: $core) -> Self {
                convert_fields!(@literal $from $write same: $($same),+; $(collections: $($list),+;)? $(renamed: $($other = $own),+;)?)
            }
        }

        impl From<&$core> for $wire {
            fn from(core: &$core) -> Self {
                core.clone().into()
            }
        }
    };
}

pub(super) use convert_fields;
