/** Thousands of IPv6 clients that stay connected to containers without IPv6. */
import { execFileSync } from 'node:child_process'
import { createInterface } from 'node:readline'
import test from 'ava'
import { useBareEngine } from '../../lab/docker/plugin-machine.ts'
import { inside } from '../../lab/docker/plugin-traffic.ts'
import { eventually } from '../../wait.ts'

const program = new URL('../../../../test/lab/programs/held-clients.py', import.meta.url).pathname

test.serial(
  'the proxy holds as many clients as its descriptors allow, and the agent keeps working',
  async (t) => {
    // The agent inherits the limit, which is enough for 5,000 connections.
    execFileSync('prlimit', ['--pid', String(process.pid), '--nofile=20000'])
    const engine = await useBareEngine(t)
    await engine.startAgent()
    await engine.run('ip', 'address', 'add', '2001:db8::1/64', 'dev', 'eth0', 'nodad')
    await engine.outside('ip', 'address', 'add', '2001:db8::2/64', 'dev', 'eth0', 'nodad')
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'red')
    const start = (place: readonly string[], ...words: string[]) => {
      const { stdin, stdout } = engine.spawn('env', ...place, 'python3', program, ...words)
      const lines = createInterface(stdout ?? t.fail())[Symbol.asyncIterator]()
      return { stdin, read: async (): Promise<unknown> => (await lines.next()).value }
    }
    const serve = async (name: string, port: string) => {
      await engine.sleeper(name, 'red', '-p', `${port}:80`)
      t.is(await start(await inside(engine, name), 'serve', '80').read(), 'listening')
    }
    const hold = (port: string, count: number) =>
      start(['ip', 'netns', 'exec', 'outside'], 'hold', '2001:db8::1', port, String(count))
    const problems = async () => (await engine.status()).problems.join('\n')

    await serve('chat', '8001')
    const chat = hold('8001', 5_000)
    t.is(await chat.read(), '5000')
    t.is(await problems(), '')
    t.is(await hold('8001', 100).read(), '0')
    t.regex(await problems(), /proxy for IPv6 clients of .*chat.* is full/)

    await serve('shop', '8002')
    const shop = hold('8002', 2_000)
    t.is(await shop.read(), '2000')
    chat.stdin?.write('\n')
    t.is(await chat.read(), '3000')
    t.notRegex(await problems(), /shop/)

    shop.stdin?.end()
    const count = 'ls /proc/$(cat /run/midonet/agent.pid)/fd | wc -l'
    const descriptors = async () => (await engine.run('sh', '-c', count)).stdout
    await eventually(t, descriptors, /^6\d{3}\s*$/)

    const late = hold('8002', 2_000)
    t.is(await late.read(), '2000')
    await engine.stopAgent()
    await engine.startAgent()
    for (const clients of [chat, late]) clients.stdin?.write('\n')
    t.deepEqual([await chat.read(), await late.read()], ['3000', '2000'])
    t.regex(await descriptors(), /^\d{2,3}\s*$/)
    for (const clients of [chat, late]) clients.stdin?.end()
    await eventually(t, async () => (await engine.run('pgrep', 'midonet-relay')).stdout, '')
  },
)
