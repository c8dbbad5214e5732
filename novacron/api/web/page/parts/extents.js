// The upload format for sparse files. A browser cannot see holes, so it looks for zeros.

const BLOCK_BYTES = 1 << 20;
const PROBE_BYTES = 512;
const PARALLEL_READS = 16;

async function isZero(blob) {
  const buffer = await blob.arrayBuffer();
  const words = new Uint32Array(buffer, 0, buffer.byteLength >> 2);
  for (let index = 0; index < words.length; index++) if (words[index]) return false;
  return !new Uint8Array(buffer, words.byteLength).some(Boolean);
}

/** Return the `body` that uploads a file, with `data_bytes` if it leaves out blocks of zeros. */
export async function withoutZeros(file, onprogress, signal) {
  const extents = [];
  for (let first = 0; first < file.size; first += PARALLEL_READS * BLOCK_BYTES) {
    const starts = Array.from({ length: PARALLEL_READS }, (_, index) => first + index * BLOCK_BYTES).filter((start) => start < file.size);
    // Data mostly shows in the first bytes, so little of the file is read twice.
    const check = async (start) => (await isZero(file.slice(start, start + PROBE_BYTES))) && isZero(file.slice(start, start + BLOCK_BYTES));
    const zero = await Promise.all(starts.map(check));
    if (signal.aborted) throw new Error("The upload was cancelled");
    for (const start of starts.filter((_, index) => !zero[index])) {
      if (extents.at(-1)?.end !== start) extents.push({ start });
      extents.at(-1).end = Math.min(start + BLOCK_BYTES, file.size);
    }
    onprogress(first);
  }
  const parts = extents.flatMap(({ start, end }) => {
    const header = new DataView(new ArrayBuffer(16));
    header.setBigUint64(0, BigInt(start));
    header.setBigUint64(8, BigInt(end - start));
    return [header, file.slice(start, end)];
  });
  const body = new Blob(parts);
  return body.size < file.size ? { body, data_bytes: body.size - 16 * extents.length } : { body: file };
}
