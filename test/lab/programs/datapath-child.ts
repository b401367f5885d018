/**
 * A minimal agent for tests that kill it or drop its capabilities. It opens the datapath, attaches the named
 * interfaces, forwards everything from the first to the second, prints a line, and keeps running.
 */
import { DatapathError } from '../../../datapath/datapath.ts'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { createKey } from '../../../packet/flow-key.ts'

const [from, to] = process.argv.slice(2)

try {
  const datapath = openEbpfDatapath({ promoteAfterMs: 0 })
  const match = { key: createKey(), mask: createKey() }
  match.mask[0] = 0xffff_ffff
  match.key[0] = datapath.addPort(from ?? '').number
  datapath.install(match, [{ kind: 'output', port: datapath.addPort(to ?? '').number }])
  // This call moves the attached ports to tcx.
  datapath.wait(0)
  process.stdout.write('ready\n')
  setInterval(() => {}, 60_000)
} catch (error) {
  if (!(error instanceof DatapathError)) throw error
  process.stdout.write(`${error.code} ${error.message}\n`)
}
