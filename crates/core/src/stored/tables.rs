//! The access of `format/` to the private fields of a part of the state.

/// Defines `tables` and `tables_mut`, which lend each stored field of a part, so that encoding copies nothing.
///
/// Every field must be listed, as stored or as derived. A new field therefore cannot be left out of snapshots by
/// accident.
macro_rules! stored_tables {
    ($part:ident { $($table:ident: $kind:ty,)* } derived { $($derived:ident),* }) => {
        pub(crate) struct Tables<'a> {
            $(pub(crate) $table: &'a $kind,)*
        }

        pub(crate) struct TablesMut<'a> {
            $(pub(crate) $table: &'a mut $kind,)*
        }

        impl $part {
            /// Lends the stored tables, to encode them.
            pub(crate) fn tables(&self) -> Tables<'_> {
                let Self { $($table,)* $($derived: _,)* } = self;
                Tables { $($table,)* }
            }

            /// Lends the stored tables, to decode them. Any other change would bypass the part's invariants.
            pub(crate) fn tables_mut(&mut self) -> TablesMut<'_> {
                TablesMut { $($table: &mut self.$table,)* }
            }
        }
    };
}

pub(crate) use stored_tables;
