/** The commands of Midokura's midonet-cli, run against a real agent. */

import test from 'ava'
import { Client } from '../../../cli/client.ts'
import { check, openSession, readScript } from '../../cli/bench.ts'
import { Engine } from '../../lab/engine.ts'
import { Stage } from '../../lab/stage.ts'
import { eventually } from '../../wait.ts'

let stage: Stage

test.before(async () => {
  stage = new Stage(await Engine.open(), 'ebpf')
  await stage.startAgent()
})
test.after.always(() => stage.close())

test.serial("the commands of Midokura's midonet-cli work", async (t) => {
  const client = new Client({ socketPath: `${stage.dir}/run/agent.sock` })
  t.teardown(() => client.close())
  await check(t, openSession(client), readScript('reference'))
  t.notRegex(await stage.cli('status'), /PROBLEM/)
})

test.serial('changes to host interfaces are registered, also without an address', async (t) => {
  const listed = async () => {
    const text = await stage.cli('cli', '-e', 'host', 'host0', 'list', 'interface')
    return text.split('\n').find((line) => / x0 /.test(line))
  }
  await stage.sh('ip link add name x0 type veth peer name x1')
  await eventually(t, listed, / mtu 1500/)
  await stage.sh('ip link set x0 mtu 1400')
  await eventually(t, listed, / mtu 1400/)
  await stage.sh('ip link delete x0')
  await eventually(t, listed, undefined)
})
