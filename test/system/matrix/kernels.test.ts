/** The embedded datapath on the kernels of Debian's releases: their verifiers and helpers differ. */
import test from 'ava'
import { allSeries } from '../../vm/kernel.ts'
import { runInVm } from '../../vm/vm.ts'

const root = new URL('../../../..', import.meta.url).pathname
const built = new URL('../..', import.meta.url).pathname.slice(root.length)
const each = process.env.MIDONET_LONG === undefined ? test.serial.skip : test.serial
const timeoutS = 1_200

for (const kernel of allSeries)
  each(`connections are tracked and translated on Linux ${kernel}`, async (t) => {
    t.timeout((timeoutS + 120) * 1000)
    const files = ['ct', 'program', 'fast-path'].map(
      (name) => `${built}system/datapath-${name}.test.js`,
    )
    // Millions of packets would take an emulated machine an hour.
    const matches = "--match='!*a million*' --match='!*any number of short ones*'"
    const command = `node node_modules/ava/entrypoints/cli.mjs --tap --serial --timeout=10m ${matches} ${files.join(' ')}`
    const env = { BUILD: built.split('/')[0] ?? 'build' }
    const { status, output } = await runInVm(command, { kernel, timeoutS, env, processors: 1 })
    if (status !== 0) t.log(output)
    t.is(status, 0)
    t.true((output.match(/^ok \d+/gm)?.length ?? 0) >= 38)
  })
