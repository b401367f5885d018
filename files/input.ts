/** Bounded reading of the files that users name. A wrong name may be that of a device or a disk image. */
import { closeSync, createReadStream, openSync, readSync } from 'node:fs'
import { decodeText } from '../text/decode.ts'

/** An input exceeds its limit. The message continues a sentence that names the input. */
export class InputSizeError extends Error {
  override readonly name = 'InputSizeError'
  readonly code = 'TOO_LARGE'

  constructor(mebibytes: number) {
    super(`it may have at most ${mebibytes} MiB; check that it is the right file`)
  }
}

/** Reads a file of settings or credentials. @throws InputSizeError, or an error of the file system */
export function readSmallFile(path: string): Buffer {
  const buffer = Buffer.allocUnsafe(2 ** 20 + 1)
  const fd = openSync(path, 'r')
  try {
    for (let size = 0; size < buffer.length; ) {
      const count = readSync(fd, buffer, size, buffer.length - size, null)
      if (count === 0) return Buffer.from(buffer.subarray(0, size))
      size += count
    }
    throw new InputSizeError(1)
  } finally {
    closeSync(fd)
  }
}

/** Reads and decodes a file, or the standard input for `-`. @throws InputSizeError, TextError or a system error */
export async function readInput(file: string, mebibytes: number): Promise<string> {
  const parts: Buffer[] = []
  let size = 0
  for await (const part of file === '-' ? process.stdin : createReadStream(file)) {
    size += part.length
    if (size > mebibytes * 2 ** 20) throw new InputSizeError(mebibytes)
    parts.push(part)
  }
  return decodeText(Buffer.concat(parts))
}
