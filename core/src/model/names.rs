//! The declaration of enums whose values have names.

/// Defines an enum from rows of the form `VARIANT = "NAME"`, with `ALL` and `as_str`. Serde does not use these names.
#[macro_export]
macro_rules! named_enum {
    ($(#[$attribute:meta])* $visibility:vis enum $type:ident { $($(#[$detail:meta])* $variant:ident = $name:literal,)+ }) => {
        $(#[$attribute])*
        $visibility enum $type {
            $($(#[$detail])* $variant,)+
        }

        impl $type {
            /// All values, in the order of their declaration.
            $visibility const ALL: [Self; [$($name),+].len()] = [$(Self::$variant),+];

            /// Returns the name used in output, JSON and the wire protocol.
            $visibility const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}
