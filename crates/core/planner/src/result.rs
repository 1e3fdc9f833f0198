//! The columns and cells of a result.

use bytes::{Buf, Bytes};
use dunlin_cql::text::reply::{ReplyCell, SharedText};
use dunlin_types::Micros;

use dunlin_types::schema::ColumnType;

/// Length that stands for null.
const NULL: i32 = -1;
/// Length that stands for the next of the shared values.
const SHARED: i32 = -2;
/// Room that a growing buffer leaves for further cells, so that those after a large value need not move it.
const SPARE_BYTES: usize = 256;

/// A column of a result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ResultColumn {
    /// Heading.
    pub name: String,
    /// Type of the values.
    pub ty: ColumnType,
    /// Kind of [`ReplyCell`] that the values become.
    pub format: CellFormat,
}

/// The way in which the text protocol and HTTP show the values of a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CellFormat {
    /// According to their type.
    Value,
    /// As text that the server has produced.
    Text,
    /// As a time, although they are of type `bigint`.
    WriteTime,
}

impl ResultColumn {
    /// Creates a column of values of a type.
    pub fn new(name: impl Into<String>, ty: ColumnType) -> ResultColumn {
        ResultColumn { name: name.into(), ty, format: CellFormat::Value }
    }

    /// Creates a column of text that the server produces.
    pub fn text(name: impl Into<String>) -> ResultColumn {
        ResultColumn { name: name.into(), ty: ColumnType::Text, format: CellFormat::Text }
    }

    fn reply_cell(&self, value: Bytes) -> ReplyCell {
        let formatted = match self.format {
            CellFormat::Value => None,
            CellFormat::Text => SharedText::try_from(value.clone()).ok().map(ReplyCell::Text),
            CellFormat::WriteTime => {
                value[..].try_into().ok().map(|time| ReplyCell::WriteTime(Micros(u64::from_be_bytes(time))))
            }
        };
        formatted.unwrap_or_else(|| ReplyCell::Value(self.ty.clone(), value))
    }
}

/// The cells of a result, row after row, in one buffer. It has the encoding in which the native protocol sends them:
/// for each cell a length of 32 bits, which is negative for null, and the value. A large value may instead stay in
/// the buffer of its record.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ResultCells {
    encoded: Vec<u8>,
    /// The values that were not copied, each with the position of its length in `encoded`.
    shared: Vec<(usize, Bytes)>,
    count: usize,
}

impl ResultCells {
    /// Returns the memory that is counted for a cell with a value of `bytes`. It suffices for its [`ReplyCell`].
    #[inline]
    pub const fn size_of_cell(bytes: usize) -> usize {
        size_of::<ReplyCell>() + bytes
    }

    /// Appends a cell; `None` is null. The value must be shorter than 2 GiB.
    #[inline]
    pub fn push(&mut self, value: Option<&[u8]>) {
        let length = value.map_or(NULL, |value| {
            i32::try_from(value.len()).expect("stored and computed values are limited to far less")
        });
        let value = value.unwrap_or_default();

        let bytes = size_of::<i32>() + value.len();
        if self.encoded.capacity() - self.encoded.len() < bytes {
            self.encoded.reserve(bytes + SPARE_BYTES);
        }
        self.encoded.extend_from_slice(&length.to_be_bytes());
        self.encoded.extend_from_slice(value);
        self.count += 1;
    }

    /// Appends a cell without copying its value, which must be shorter than 2 GiB.
    pub fn push_shared(&mut self, value: Bytes) {
        self.shared.push((self.encoded.len(), value));
        self.encoded.extend_from_slice(&SHARED.to_be_bytes());
        self.count += 1;
    }

    /// Appends the cells of `other`.
    pub fn append(&mut self, other: &ResultCells) {
        self.shared.extend(other.shared.iter().map(|(at, value)| (self.encoded.len() + at, value.clone())));
        self.encoded.extend_from_slice(&other.encoded);
        self.count += other.count;
    }

    /// Frees the room for further cells.
    pub fn shrink(&mut self) {
        self.encoded.shrink_to_fit();
    }

    /// Returns the number of cells.
    #[inline]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the size of the encoding of all cells.
    pub fn bytes(&self) -> usize {
        self.encoded.len() + self.shared.iter().map(|(_, value)| value.len()).sum::<usize>()
    }

    /// Returns the encoding of all cells.
    #[inline]
    pub fn into_encoded(self) -> Vec<u8> {
        if self.shared.is_empty() {
            return self.encoded;
        }
        let mut all = ResultCells { encoded: Vec::with_capacity(self.bytes()), ..ResultCells::default() };
        let mut start = 0;
        for (at, value) in &self.shared {
            all.encoded.extend_from_slice(&self.encoded[start..*at]);
            all.push(Some(value));
            start = at + size_of::<i32>();
        }
        all.encoded.extend_from_slice(&self.encoded[start..]);
        all.encoded
    }

    /// Returns the values of all cells; `None` is null.
    #[inline]
    pub fn into_values(self) -> impl Iterator<Item = Option<Bytes>> {
        let mut encoded = Bytes::from(self.encoded);
        let mut shared = self.shared.into_iter();
        (0..self.count).map(move |_| match encoded.get_i32() {
            SHARED => shared.next().map(|(_, value)| value),
            length => usize::try_from(length).ok().map(|length| encoded.split_to(length)),
        })
    }

    /// Splits the cells into rows with these columns, of which there must be at least one.
    pub fn into_rows(self, columns: &[ResultColumn]) -> Vec<Vec<ReplyCell>> {
        debug_assert!(self.count.is_multiple_of(columns.len()), "each row has a cell for each column");
        let rows = self.count / columns.len();
        let mut values = self.into_values();
        let mut next_cell = |column: &ResultColumn| {
            values.next().flatten().map_or(ReplyCell::Null, |value| column.reply_cell(value))
        };
        (0..rows).map(|_| columns.iter().map(&mut next_cell).collect()).collect()
    }
}

impl<T: AsRef<[u8]>> FromIterator<Option<T>> for ResultCells {
    fn from_iter<I: IntoIterator<Item = Option<T>>>(values: I) -> ResultCells {
        let mut cells = ResultCells::default();
        for value in values {
            cells.push(value.as_ref().map(T::as_ref));
        }
        cells
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cells_have_the_encoding_of_the_native_protocol() {
        let mut cells: ResultCells = [Some("ab"), None].into_iter().collect();
        cells.append(&[Some("")].into_iter().collect());
        assert_eq!(cells.count(), 3);
        assert_eq!(cells.into_encoded(), b"\0\0\0\x02ab\xff\xff\xff\xff\0\0\0\0");
    }

    #[test]
    fn cells_become_rows_in_the_formats_of_their_columns() {
        let time =
            ResultColumn { format: CellFormat::WriteTime, ..ResultColumn::new("w", ColumnType::Bigint) };
        let columns = [ResultColumn::new("v", ColumnType::Blob), ResultColumn::text("t"), time];
        let values: [Option<&[u8]>; 6] =
            [Some(b"v"), Some(b"t"), Some(&7u64.to_be_bytes()), Some(b""), None, None];
        let blob = |value: &'static str| ReplyCell::Value(ColumnType::Blob, value.into());
        assert_eq!(
            values.into_iter().collect::<ResultCells>().into_rows(&columns),
            [
                [blob("v"), ReplyCell::text("t"), ReplyCell::WriteTime(Micros(7))],
                [blob(""), ReplyCell::Null, ReplyCell::Null]
            ]
        );
    }

    #[test]
    fn shared_values_read_like_copied_ones() {
        let large = Bytes::from(vec![7; 100]);
        let mut row: ResultCells = [Some("a"), None].into_iter().collect();
        row.push_shared(large.clone());
        let mut cells = row.clone();
        cells.append(&row);
        cells.push(Some(b"z"));

        let row = [Some(Bytes::from("a")), None, Some(large.clone())];
        let expected = [&row[..], &row, &[Some("z".into())]].concat();
        let copied = expected.iter().cloned().collect::<ResultCells>().into_encoded();
        assert_eq!((cells.bytes(), cells.clone().into_encoded()), (copied.len(), copied));
        let values: Vec<_> = cells.into_values().collect();
        assert_eq!(values, expected);
        assert_eq!(values[5].as_ref().unwrap().as_ptr(), large.as_ptr());
    }

    #[test]
    fn small_cells_after_a_large_value_do_not_double_the_buffer() {
        let cells: ResultCells = [Some(vec![0; 1 << 20]), Some(vec![0; 100]), None].into_iter().collect();
        assert!(cells.into_encoded().capacity() < (1 << 20) + 1024);
    }
}
