/** A console for a large application: hundreds of containers with generated flows, on a store in memory. */

import { LoopbackConsole } from '../../../api/console-loopback.ts'
import { Scope } from '../../../runtime/scope.ts'
import { addressOf } from '../../../topology/cidr.ts'
import { openMemoryStore } from '../../../topology/store/memory.ts'
import { fill, host } from '../../bench/trace.ts'
import { consoleApi } from '../../diagnostics/console-api.ts'

const networks = 6
const services = 10
const replicas = 10
const words = 'gateway frontend cart checkout payment search catalog postgres redis queue'.split(
  ' ',
)

/** Returns the console's URL. Each service connects to three others, and `payment` on network 3 denies one. */
export async function openCrowd(): Promise<{ url: string; close: () => Promise<void> }> {
  const store = await openMemoryStore()
  await fill(store, networks * services * replicas)
  const nameOf = (n: number) =>
    `team${'abcdef'[Math.floor(n / 100)]}-${words[Math.floor(n / 10) % 10]}-${(n % 10) + 1}`
  const all = store.list('endpoint').map((_, n) => n)
  await store.transact((draft) => {
    for (const n of all) draft.put('dockerName', { id: `e${n}`, host, names: [nameOf(n)] })
    for (let n = 0; n < networks; n++)
      draft.put('dockerName', { id: `n${n}`, host, names: [`team${'abcdef'[n]}`] })
  })
  const address = (n: number) => addressOf(store.get('endpoint', `e${n}`)?.address ?? '')
  const flow = (from: number, to: number, cause = '') => ({
    from: nameOf(from),
    to: nameOf(to),
    src: address(from),
    dst: address(to),
    protocol: 'tcp',
    port: 8000 + (Math.floor(to / 10) % 10),
    packets: 1000 - from,
    verdict: cause === '' ? 'passed' : 'refused',
    cause,
    last: new Date().toISOString(),
  })
  const flows = [
    flow(599, 340, 'security group payment accepts only tcp 443'),
    ...all.flatMap((n) => (n % 100 < 70 ? [flow(n, n + 10), flow(n, n + 30)] : [])),
    ...all.flatMap((n) => (n % 100 < 10 && n >= 100 ? flow(n, n % 10) : [])),
  ]
  const scope = new Scope()
  const api = consoleApi(scope, store, host, flows)
  return {
    url: await new LoopbackConsole(api).open(0),
    async close() {
      await scope.close()
      await store.close()
    },
  }
}
