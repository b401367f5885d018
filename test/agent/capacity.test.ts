/** The sizes of the kernel's tables for hosts of different sizes. */
import test from 'ava'
import { capacityOf } from '../../core/host/capacity.ts'

test('the tables follow the memory, within bounds', (t) => {
  // A host that is sold with 1 GB reports about 0.96 GB.
  const sizes = [0.2e9, 0.5e9, 0.96e9, 2e9, 4e9, 8e9, 256e9].map((bytes) => capacityOf(bytes))
  t.deepEqual(
    sizes.map(({ connectionLimit }) => connectionLimit),
    [16_384, 16_384, 32_768, 65_536, 131_072, 262_144, 262_144],
  )
  t.deepEqual(
    sizes.map(({ flowLimit }) => flowLimit),
    [16_250, 16_250, 32_500, 65_000, 65_000, 65_000, 65_000],
  )
})
