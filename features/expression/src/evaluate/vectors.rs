//! `dot` and `cosine`.
//!
//! A row's products must be added in the order of the elements, or training sets would get other
//! results. Each addition then waits for the previous one. To keep the processor busy, the loops
//! advance the sums of several rows side by side.

use crate::column::{Value as _, normalize};
use proto::types::ElementType;
use std::array;

/// The rows whose sums advance side by side.
const LANES: usize = 8;

/// A float32 as it is stored. It represents the values of all element types exactly.
type StoredFloat = [u8; 4];

/// A column of stored vectors.
#[derive(Clone, Copy)]
pub struct Vectors<'a> {
    pub element: ElementType,
    pub dimension: usize,
    pub values: &'a [Option<&'a [u8]>],
}

impl Vectors<'_> {
    pub fn dot(self, other: Self) -> Vec<f64> {
        self.multiply::<false>(other)
    }

    pub fn cosine(self, other: Self) -> Vec<f64> {
        self.multiply::<true>(other)
    }

    fn multiply<const IS_COSINE: bool>(self, other: Self) -> Vec<f64> {
        match (self.values.len(), other.values.len()) {
            (1, _) => other.multiply_by_shared::<IS_COSINE>(self),
            (_, 1) => self.multiply_by_shared::<IS_COSINE>(other),
            _ => self.multiply_pairs::<IS_COSINE>(other),
        }
    }

    fn multiply_by_shared<const IS_COSINE: bool>(self, shared: Self) -> Vec<f64> {
        let shared: Vec<f64> =
            BlockReader::new(shared).read(0)[0].iter().copied().map(widen).collect();
        let shared_square = shared.iter().map(|element| element * element).sum();
        let mut reader = BlockReader::new(self);
        self.collect_blocks(|first_row| {
            let (products, squares) = sum_with_shared::<IS_COSINE>(&shared, reader.read(first_row));
            if IS_COSINE {
                divide_by_norms(products, squares, [shared_square; LANES])
            } else {
                products
            }
        })
    }

    fn multiply_pairs<const IS_COSINE: bool>(self, other: Self) -> Vec<f64> {
        let mut left_reader = BlockReader::new(self);
        let mut right_reader = BlockReader::new(other);
        self.collect_blocks(|first_row| {
            let left = left_reader.read(first_row);
            let right = right_reader.read(first_row);
            let products = sum_products(left, right);
            if IS_COSINE {
                divide_by_norms(products, sum_products(left, left), sum_products(right, right))
            } else {
                products
            }
        })
    }

    /// Calls `compute` with the first row of each block, and joins the results.
    fn collect_blocks(self, mut compute: impl FnMut(usize) -> [f64; LANES]) -> Vec<f64> {
        let mut results = vec![f64::NULL; self.values.len()];
        for (index, block) in results.chunks_mut(LANES).enumerate() {
            block.copy_from_slice(&compute(index * LANES).map(normalize)[..block.len()]);
        }
        results
    }
}

/// The vectors of consecutive rows.
type Block<'a> = [&'a [StoredFloat]; LANES];

/// Presents vectors of any element type as float32, so that the loops exist only once.
struct BlockReader<'a> {
    vectors: Vectors<'a>,
    /// Stands in for null vectors and for rows beyond the last. Its NaNs make the result null.
    null: Vec<StoredFloat>,
    converted: [Vec<StoredFloat>; LANES],
}

impl<'a> BlockReader<'a> {
    fn new(vectors: Vectors<'a>) -> Self {
        let null = vec![f32::NAN.to_le_bytes(); vectors.dimension];
        Self { vectors, null, converted: Default::default() }
    }

    fn read(&mut self, first_row: usize) -> Block<'_> {
        let Vectors { element, dimension, values } = self.vectors;
        let mut block = [self.null.as_slice(); LANES];
        for ((lane, converted), bytes) in
            block.iter_mut().zip(&mut self.converted).zip(&values[first_row..])
        {
            let Some(bytes) = bytes.filter(|bytes| bytes.len() == dimension * element.width())
            else {
                continue;
            };
            *lane = match element {
                ElementType::Float32 => bytes.as_chunks().0,
                ElementType::Float16 => convert(bytes, decode_float16, converted),
                ElementType::Int8 => convert(bytes, i8::from_le_bytes, converted),
            };
        }
        block
    }
}

fn convert<'a, const WIDTH: usize, T: Into<f32>>(
    bytes: &[u8],
    decode: impl Fn([u8; WIDTH]) -> T,
    converted: &'a mut Vec<StoredFloat>,
) -> &'a [StoredFloat] {
    converted.clear();
    converted
        .extend(bytes.as_chunks().0.iter().map(|element| decode(*element).into().to_le_bytes()));
    converted
}

/// Unlike the conversion of the crate `half`, this one is simple enough to be vectorized.
fn decode_float16(bytes: [u8; 2]) -> f32 {
    const SMALLEST_NORMAL: i32 = 0x0400;
    const INFINITY: i32 = 0x7c00;
    let bits = u16::from_le_bytes(bytes);
    let magnitude = i32::from(bits & 0x7fff);
    // A float32 has 13 more bits of fraction, and its exponent has a bias of 127 instead of 15.
    let normal = f32::from_bits(((magnitude << 13) + ((127 - 15) << 23)).cast_unsigned());
    let subnormal = magnitude as f32 / (1 << 24) as f32;
    let finite = if magnitude < SMALLEST_NORMAL { subnormal } else { normal };
    let value = if magnitude < INFINITY { finite } else { f32::NAN };
    f32::from_bits(value.to_bits() | u32::from(bits & 0x8000) << 16)
}

fn widen(element: StoredFloat) -> f64 {
    f64::from(f32::from_le_bytes(element))
}

/// Each row's dot product with `shared`, and for a cosine also its dot product with itself.
#[inline(never)]
fn sum_with_shared<const IS_COSINE: bool>(
    shared: &[f64],
    block: Block<'_>,
) -> ([f64; LANES], [f64; LANES]) {
    let block = with_dimension(block, shared.len());
    let mut products = [0.0; LANES];
    let mut squares = [0.0; LANES];
    for index in 0..shared.len() {
        for lane in 0..LANES {
            let element = widen(block[lane][index]);
            products[lane] += element * shared[index];
            if IS_COSINE {
                squares[lane] += element * element;
            }
        }
    }
    (products, squares)
}

#[inline(never)]
fn sum_products(left: Block<'_>, right: Block<'_>) -> [f64; LANES] {
    let dimension = left[0].len();
    let left = with_dimension(left, dimension);
    let right = with_dimension(right, dimension);
    (0..dimension).fold([0.0; LANES], |sums, index| {
        array::from_fn(|lane| sums[lane] + widen(left[lane][index]) * widen(right[lane][index]))
    })
}

/// Shows the compiler that all rows have this length, so that the loops need no bounds checks.
#[inline(always)]
fn with_dimension(mut block: Block<'_>, dimension: usize) -> Block<'_> {
    for row in &mut block {
        *row = &row[..dimension];
    }
    block
}

fn divide_by_norms(
    products: [f64; LANES],
    left_squares: [f64; LANES],
    right_squares: [f64; LANES],
) -> [f64; LANES] {
    array::from_fn(|lane| products[lane] / (left_squares[lane].sqrt() * right_squares[lane].sqrt()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_finite_float16_is_decoded_exactly_and_all_others_are_null() {
        for bits in 0..=u16::MAX {
            let expected = half::f16::from_bits(bits).to_f32();
            let decoded = decode_float16(bits.to_le_bytes());
            assert_eq!(
                (!decoded.is_nan()).then_some(decoded),
                expected.is_finite().then_some(expected)
            );
        }
    }
}
