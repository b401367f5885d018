/**
 * The tests of `test/guest`, and those of this folder that choose their datapath, in guests with the
 * kernel module of Open vSwitch.
 */
import test from 'ava'
import { vtepPackages } from '../../lab/ovsdb-server.ts'
import { ensurePackages } from '../../lab/packages.ts'
import { PassedFiles } from '../../runner/passed.ts'
import { type Series, series } from '../../vm/kernel.ts'
import { runInVm } from '../../vm/vm.ts'

const root = new URL('../../../..', import.meta.url).pathname
const built = new URL('../..', import.meta.url).pathname.slice(root.length)

interface GuestFile {
  /** Files that share a guest, by what they are about. */
  readonly names: readonly string[]
  /** How many tests it has at least: none must get lost on the way here. */
  readonly tests: number
  /** `allKernels` when not said. */
  readonly kernels?: readonly Series[]
  /** Of `test/guest` when not said. */
  readonly folder?: string
  /** Several agents and etcd want more of the machine than one. */
  readonly memoryMb?: number
  /** One when not said: on a busy host two spend much of their time waiting for each other. */
  readonly processors?: number
  readonly settings?: Readonly<Record<string, string>>
}

/** Guests take turns, and each takes minutes: only the long run has time for both kernels. */
const allKernels: readonly Series[] = process.env.MIDONET_LONG === undefined ? ['6.1'] : series

const timeoutS = 1_200
/** All guests together take more than an hour. */
const passedFiles = process.env.MIDONET_LONG === undefined ? undefined : new PassedFiles()

const files: readonly GuestFile[] = [
  {
    names: ['datapath-ovs', 'datapath-ovs-kernel', 'datapath-ovs-conntrack', 'fairness-ovs'],
    tests: 75,
    processors: 2,
  },
  { names: ['datapath-ovs-track', 'datapath-ovs-netfilter'], tests: 46 },
  { names: ['agent-ovs', 'tunnel-ovs'], tests: 9 },
  // Many seconds of waiting in an emulated machine: the same cases run on eBPF each time.
  ...(process.env.MIDONET_LONG === undefined
    ? []
    : [
        { names: ['hosts-ovs'], tests: 3 },
        { names: ['policy-ovs'], tests: 7 },
        { names: ['group-ovs'], tests: 3 },
        { names: ['service-ovs'], tests: 4 },
        { names: ['balance-ovs'], tests: 6 },
        { names: ['six-ovs'], tests: 5 },
        { names: ['l2-ovs'], tests: 7 },
        { names: ['fast-path-ovs'], tests: 1, kernels: ['6.1'] as const },
        { names: ['vtep-ovs'], tests: 2, kernels: ['6.1'] as const },
        // These keep two processors busy: last, when other files have ended.
        { names: ['docker-ovs'], tests: 3, processors: 2, kernels: ['6.1'] as const },
        severalHosts('hosts', 11),
        severalHosts('hosts-state', 4),
        severalHosts('hosts-fairness', 3),
        severalHosts('hosts-underlay', 3),
        severalHosts('hosts-narrow', 6),
      ]),
]

/** A file of this folder whose hosts have each an agent. */
function severalHosts(name: string, tests: number): GuestFile {
  return {
    names: [name],
    tests,
    kernels: ['6.1'],
    folder: 'system',
    memoryMb: 3_072,
    processors: 2,
    settings: { MIDONET_TEST_DATAPATH: 'ovs' },
  }
}

test.before(() => ensurePackages(vtepPackages))

for (const { names, tests, kernels = allKernels, ...guest } of files)
  for (const kernel of kernels)
    test.serial(`${names.join(', ')} on Linux ${kernel}`, async (t) => {
      const { folder = 'guest', memoryMb, processors = 1, settings } = guest
      // The guest's own limit comes first, and tells what it had printed.
      t.timeout((timeoutS + 120) * 1000)
      const paths = names.map((name) => `${built}${folder}/${name}.test.js`)
      if (passedFiles?.countOf(paths, kernel) !== undefined) {
        t.pass('it has passed before')
        return
      }
      const command = `node node_modules/ava/entrypoints/cli.mjs --tap --serial --timeout=10m ${paths.join(' ')}`
      const env = { BUILD: built.split('/')[0] ?? 'build', ...settings }
      const memory = memoryMb === undefined ? {} : { memoryMb }
      const { status, output } = await runInVm(command, {
        kernel,
        timeoutS,
        env,
        processors,
        ...memory,
      })
      const passed = output.match(/^ok \d+/gm)?.length ?? 0
      passedFiles?.note(paths, status === 0 && passed >= tests ? passed : 'failed', kernel)
      if (status !== 0) t.log(output)
      t.is(status, 0)
      t.true(passed >= tests, `${passed} tests passed`)
    })
