/** The commands of the original, typed to an agent that forwards packets. */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { Client } from '../../../cli/client.ts'
import { check, openSession, readScript } from '../../cli/bench.ts'
import { Engine } from '../../lab/engine.ts'
import { Stage } from '../../lab/stage.ts'

let stage: Stage

test.before(async () => {
  stage = new Stage(await Engine.open(), 'ebpf')
  await stage.startAgent()
})
test.after.always(() => stage.close())

test.serial('the commands of the original', async (t) => {
  t.timeout(120_000)
  const client = new Client({ socketPath: `${stage.dir}/run/agent.sock` })
  t.teardown(() => client.close())
  await check(t, openSession(client), readScript('reference'))
  t.notRegex(await stage.cli('status'), /PROBLEM/)
})

test.serial('interfaces of the host are followed, also without an address', async (t) => {
  /** The line of x0 as soon as it is as wanted, or as it is after ten seconds. */
  const listed = async (isWanted: (line: string | undefined) => boolean) => {
    let line: string | undefined
    for (let tries = 0; tries < 50; tries++, await sleep(200)) {
      const text = await stage.cli('cli', '-e', 'host', 'host0', 'list', 'interface')
      line = text.split('\n').find((one) => / x0 /.test(one))
      if (isWanted(line)) break
    }
    return line
  }
  await stage.sh('ip link add name x0 type veth peer name x1')
  t.regex((await listed((line) => line !== undefined)) ?? '', / mtu 1500/)
  await stage.sh('ip link set x0 mtu 1400')
  const narrow = / mtu 1400/
  t.regex((await listed((line) => narrow.test(line ?? ''))) ?? '', narrow)
  await stage.sh('ip link delete x0')
  t.is(await listed((line) => line === undefined), undefined)
})
