/**
 * Faults on three eBPF hosts with a three-member etcd that requires TLS and a password, while all hosts keep
 * writing. The cluster must converge after each fault. `npm run bench faults` measures how long that takes.
 */

import test from 'ava'
import { isLong, seed } from '../../effort.ts'
import { main } from '../../lab/bundle.ts'
import { user } from '../../lab/etcd/etcd-secure.ts'
import { FaultWorld } from '../../lab/hosts/fault-world.ts'
import { Writers } from '../../lab/hosts/fault-writer.ts'
import { hostFaults, outages } from '../../lab/hosts/host-faults.ts'
import { randomOf } from '../../lab/random.ts'
import { eventually } from '../../wait.ts'

let world: FaultWorld
let writers: Writers

test.before(async () => {
  world = await FaultWorld.open({ isSecure: true, hasClocks: isLong })
  writers = new Writers(world.hosts, seed)
  await writers.prepare()
  await world.converge()
})

test.after.always(() => world?.close())

for (const [index, { what, isShort, befall }] of hostFaults.entries())
  if (isLong || isShort)
    test.serial(`the cluster converges, with one history, after ${what}`, async (t) => {
      t.log(`SEED=${seed}`)
      writers.start()
      try {
        await writers.progress()
        await befall(world, randomOf(seed + index), isLong ? outages.long : outages.short)
        await writers.progress()
      } finally {
        await writers.stop()
      }
      await world.converge()
      t.deepEqual(await world.staleFlows(), [])
      await eventually(t, () => world.leaks(), [])
      t.true(writers.registers.operations.length > 0 && writers.leases.operations.length > 0)
      t.deepEqual(writers.unexplained(), [])
      for (const { said } of world.stages) t.false(said.includes(user.password))
    })

test.serial('a wrong password is reported, and is not in the log', async (t) => {
  const stage = world.hosts.stage(0)
  const settings = {
    ...world.hosts.etcd.settings,
    MIDONET_STORE_PASSWORD: 'wrong-horse',
    MIDONET_STATE_DIR: `${stage.dir}/wrong/state`,
    MIDONET_RUN_DIR: `${stage.dir}/wrong/run`,
    MIDONET_PLUGIN_SOCKET: `${stage.dir}/wrong/plugin.sock`,
    MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock',
    DEBUG: 'midonet:*',
  }
  const words = Object.entries(settings).map(([name, value]) => `${name}=${value}`)
  const said = await stage.sh(`env ${words.join(' ')} timeout 90 ${process.execPath} ${main} 2>&1`)
  t.regex(said, /etcd at .* (rejected the user|requires a user and password)/)
  t.notRegex(said, /wrong-horse|token [A-Za-z]{16}\./)
})
