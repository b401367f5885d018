/**
 * The two values of etcd's database file that decide which releases can start on it. They are needed before etcd runs,
 * so this file reads the format of bbolt: a B+ tree of buckets, each of which is another tree.
 */
import { closeSync, constants, openSync, readSync } from 'node:fs'
import { join } from 'node:path'
import { hasCode } from '../../values/error.ts'

const magic = 0xed0c_daed
const sizes = { pageHeader: 16, element: 16, bucketHeader: 16, meta: 80 } as const
const pageKinds = { branch: 1, leaf: 2 } as const
/** The trees that this file reads have a few pages. The bounds end the walk through a damaged file. */
const limits = { pages: 64, pageBytes: 2 ** 20 } as const

/** What a member has stored about its cluster. */
export interface StoredCluster {
  /** The version on which all members have agreed, such as `3.5.0`. */
  readonly version: string | undefined
  /** The ids of the members that the file lists as learners, in decimal. */
  readonly learners: readonly string[]
}

type Entries = ReadonlyMap<string, Buffer>

/** Reads the database of a data directory. Returns undefined if it is missing or damaged, which etcd then handles. */
export function readStoredCluster(data: string): StoredCluster | undefined {
  let fd: number | undefined
  try {
    const flags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK
    fd = openSync(join(data, 'member/snap/db'), flags)
    const file = new BoltFile(fd)
    const members = [...file.bucket('members')]
    return {
      version: file.bucket('cluster').get('clusterVersion')?.toString(),
      learners: members
        .filter(([id, value]) => /^[0-9a-f]+$/.test(id) && value.includes('"isLearner":true'))
        .map(([id]) => String(BigInt(`0x${id}`))),
    }
  } catch (error) {
    if (error instanceof RangeError || hasCode(error, 'ENOENT')) return undefined
    throw error
  } finally {
    if (fd !== undefined) closeSync(fd)
  }
}

/** The file is not a valid database. A read beyond the end of a page throws the base class. */
class DatabaseError extends RangeError {
  override readonly name = 'DatabaseError'
  readonly code = 'INVALID'
}

/** Every method throws a RangeError if the file is damaged. */
class BoltFile {
  readonly #fd: number
  readonly #pageSize: number
  readonly #buckets: Entries
  #pages = 0

  constructor(fd: number) {
    this.#fd = fd
    const first = this.#read(0, sizes.meta)
    if (first.readUInt32LE(16) !== magic) throw new DatabaseError('not a database')
    this.#pageSize = first.readUInt32LE(24)
    // Transactions write the two meta pages alternately.
    const second = this.#read(this.#pageSize, sizes.meta)
    const meta = second.readBigUInt64LE(64) > first.readBigUInt64LE(64) ? second : first
    this.#buckets = new Map(this.#entriesOf(this.#page(meta.readBigUInt64LE(32))))
  }

  bucket(name: string): Entries {
    const value = this.#buckets.get(name)
    if (value === undefined) return new Map()
    const root = value.readBigUInt64LE(0)
    // The page of a small bucket follows its header.
    return new Map(
      this.#entriesOf(root === 0n ? value.subarray(sizes.bucketHeader) : this.#page(root)),
    )
  }

  #entriesOf(page: Buffer): (readonly [string, Buffer])[] {
    const kind = page.readUInt16LE(8)
    if (kind !== pageKinds.branch && kind !== pageKinds.leaf) throw new DatabaseError('not a tree')
    return Array.from({ length: page.readUInt16LE(10) }).flatMap((_, index) => {
      const at = sizes.pageHeader + index * sizes.element
      if (kind === pageKinds.branch)
        return this.#entriesOf(this.#page(page.readBigUInt64LE(at + 8)))
      const key = at + page.readUInt32LE(at + 4)
      const value = key + page.readUInt32LE(at + 8)
      const end = value + page.readUInt32LE(at + 12)
      return [[page.toString('latin1', key, value), page.subarray(value, end)] as const]
    })
  }

  #page(id: bigint): Buffer {
    if (++this.#pages > limits.pages) throw new DatabaseError('too many pages')
    const position = Number(id) * this.#pageSize
    const overflow = this.#read(position, sizes.pageHeader).readUInt32LE(12)
    return this.#read(position, (overflow + 1) * this.#pageSize)
  }

  #read(position: number, size: number): Buffer {
    if (size > limits.pageBytes || !Number.isSafeInteger(position))
      throw new DatabaseError('invalid page')
    const bytes = Buffer.alloc(size)
    return bytes.subarray(0, readSync(this.#fd, bytes, 0, size, position))
  }
}
