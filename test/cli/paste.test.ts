/** Tests of pasted and re-encoded scripts, which must behave like the clean script or report the faulty line. */
import test, { type ExecutionContext } from 'ava'
import { Client } from '../../cli/client.ts'
import { readScript } from '../../cli/shell/paste.ts'
import { splitWords } from '../../cli/words.ts'
import { exportText } from '../../topology/store/transfer.ts'
import { dockerId, networkBody, startAgent } from '../driver/agent.ts'
import { type Bench, check, open, openSession } from './bench.ts'

/** Runs a script and returns its output. An error includes its line number. */
async function play({ run }: Pick<Bench, 'run'>, script: string | Buffer): Promise<string[]> {
  const printed: string[] = []
  const input = async function* () {
    yield Buffer.from(script)
  }
  for await (const { number, text } of readScript(input())) {
    const said = await run(text)
    if (said.startsWith('error')) return [...printed, `line ${number}: ${said}`]
    if (said !== '') printed.push(said)
  }
  return printed
}

const clean = `router create name vshop
router router0 add port address 10.9.0.1 net 10.9.0.0/24
chain create name web
chain web add rule proto tcp dst-port 80-90 type accept
`

const forms: Readonly<Record<string, string | Buffer>> = {
  'with CRLF and a byte-order mark': `\uFEFF${clean.replaceAll('\n', '\r\n')}`,
  'with a comment in Latin-1': Buffer.from(`# für alle\n${clean}`, 'latin1'),
  'with prompts': clean.replaceAll(/^(?=.)/gm, 'midonet> '),
  'with prompts and output': `$ midonet-cli
midonet> router create name vshop
router0
midonet> router router0 add port address 10.9.0.1 net 10.9.0.0/24
router0:port0
midonet> chain create name web
chain0
midonet> chain web add rule proto tcp dst-port 80-90 type accept
chain0:rule0
`,
  'as typed in a shell': clean.replaceAll(/^(.+)$/gm, '$ midonet cli -e "$1"'),
  'with semicolons': clean.replaceAll('\n', '; '),
  'on several lines each': clean.replaceAll(/ (name|address|proto) /g, ' \\\n  $1 '),
  'in capitals': clean
    .replaceAll(/\b(router|create|name|add|port|address|chain|rule|tcp|accept)\b/g, (word) =>
      word.toUpperCase(),
    )
    .replace('NAME web', 'name web'),
  'with typographic characters': clean
    .replaceAll(/name (\w+)/g, 'name \u201C$1\u201D')
    .replace('dst-port 80-90', 'dst\u2013port 80\u201390'),
  'with invisible characters': clean
    .replaceAll('v', '\u001B[1;32m\u200Bv\u001B[0m')
    .replaceAll(' ', '\u00A0'),
  'with equals signs and options': clean
    .replaceAll(/name (\w+)/g, '--name=$1')
    .replace('proto tcp', '--proto tcp'),
  'with plurals': clean
    .replace('router create', 'routers create')
    .replace('chain web', 'chains web'),
}

/** Returns the resulting topology without the values that differ between runs. */
async function outcome(t: ExecutionContext, script: string | Buffer): Promise<unknown> {
  const bench = await open(t)
  const printed = await play(bench, script)
  const text = exportText(bench.store)
  const ids = /[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|02(:[0-9a-f]{2}){5}|\d{4}-\d\d-\d\dT[^"]*/g
  return { text: text.replaceAll(ids, 'ID'), printed: printed.join('\n').split('\n') }
}

for (const [name, script] of Object.entries(forms))
  test(`a script ${name} behaves like the clean script`, async (t) => {
    t.deepEqual(await outcome(t, script), await outcome(t, clean))
  })

test('a typing error is reported with its line and a suggestion', async (t) => {
  const bench = await open(t)
  const script = '# one\n# two\nrouter create name vshop\nrouter vshop add port adress 10.1.0.1\n'
  t.deepEqual(await play(bench, script), [
    'router0',
    'line 4: error 2: Syntax error at: adress 10.1.0.1 (did you mean address?)',
  ])
  t.deepEqual(await play(bench, 'midonet> list router\nruoter create name b\n'), [
    'router router0 name vshop state up',
    'line 2: error 2: Syntax error at: ruoter create name b (did you mean router?)',
  ])
  t.throws(() => splitWords('router create name Stra\uFFFDe'), {
    message: /save the file as UTF-8/,
  })
})

test('a script in UTF-16 is refused before its first command', async (t) => {
  const bench = await open(t)
  for (const mark of ['', '\uFEFF'])
    await t.throwsAsync(play(bench, Buffer.from(mark + clean, 'utf16le')), {
      code: 'SYNTAX',
      message: /^line 1: .*UTF-16.*save it as UTF-8$/,
    })
  t.is(await bench.run('list router'), '')
})

test('a character may be split between two chunks of a script', async (t) => {
  const input = async function* () {
    for (const byte of Buffer.from('\uFEFFStraße\r\n€')) yield Buffer.of(byte)
  }
  const lines: string[] = []
  for await (const { text } of readScript(input())) lines.push(text)
  t.deepEqual(lines, ['Straße', '€'])
})

test('a line of 900,000 letters gets a quick and short error', async (t) => {
  const bench = await open(t)
  const before = process.cpuUsage()
  const [error = ''] = await play(bench, 'a'.repeat(900_000))
  t.true(process.cpuUsage(before).user < 5e6)
  t.true(/^line 1: error 2: Syntax error at: a{1,200}\.\.\.$/.test(error), error.slice(0, 300))
})

test('quoted values are preserved literally', (t) => {
  t.deepEqual(splitWords('password "a\u2013b; \u201Cc\u201D" x'), [
    'password',
    'a\u2013b; \u201Cc\u201D',
    'x',
  ])
})

test("the scripts from Midokura's guides work", async (t) => {
  const bench = await open(t)
  await check(
    t,
    bench,
    `
    > router create name edge
    router0
    > create tunnel-zone name default_tz type gre
    tzone0
    > tunnel-zone tzone0 add member host host0 address 172.19.0.2
    tunnel-zone tzone0 host host0 address 172.19.0.2
    > tunnel-zone tzone0 member list
    tunnel-zone tzone0 host host0 address 172.19.0.2
    > router router0 add port address 172.19.0.2 net 172.19.0.0/30
    router0:port0
    > router router0 add route src 0.0.0.0/0 dst 0.0.0.0/0 type normal port router router0 port port0 gw 172.19.0.1
    router0:route0
    > router router0 add route type normal weight 100 src 0.0.0.0/0 dst 10.0.0.0/8 gw 0.0.0.0 port router0:port0
    router0:route1
    > router router0 list route
    route route0 type normal src 0.0.0.0/0 dst 0.0.0.0/0 gw 172.19.0.1 port router0:port0 weight 100
    route route1 type normal src 0.0.0.0/0 dst 10.0.0.0/8 port router0:port0 weight 100
    > host host0 add binding port router router0 port port0 interface veth1
    host host0 interface veth1 port router0:port0
    > chain create name pre
    chain0
    > chain name pre add rule proto tcp dst-port 80 type accept
    chain0:rule0
    > chain create name c
    chain1
    > chain c add rule type drop
    chain1:rule0
    `,
  )
})

test("a network, its bridge and its router have separate aliases and Docker's name", async (t) => {
  const id = dockerId(1)
  const agent = await startAgent(t)
  await agent.call('NetworkDriver.CreateNetwork', networkBody({ id, subnet: '10.1.0.0/24' }))
  const client = new Client({ socketPath: agent.apiSocketPath })
  Object.assign(client, { names: async () => ({ [id]: 'red' }) })
  t.teardown(() => client.close())
  const { run } = openSession(client, true)
  t.regex(await run('list router'), /^router router0 state up.* network red$/)
  t.regex(await run('list bridge'), /^bridge bridge0 state up.* network red$/)
  t.regex(await run('list network'), /^network network0 bridge bridge0 router router0.* name red$/)
  t.regex(await run('bridge bridge0 list port'), /^port port0 device bridge0 .*peer router0:port0/)
  const fresh = openSession(client, true)
  const ports = await fresh.run('list port')
  t.regex(ports, /device bridge0 /)
  t.regex(ports, /device router0 /)
  t.notRegex(ports, new RegExp(id))
})
