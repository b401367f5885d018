/**
 * What users will have: FRR, nftables and iptables of later Debian releases pass the tests of this
 * one's. In the ordinary run the newest FRR has its first sessions only.
 */
import { spawnSync } from 'node:child_process'
import test, { type ExecutionContext } from 'ava'
import { ensurePackages } from '../../lab/packages.ts'

const onlyLong = process.env.MIDONET_LONG === '1' ? test.serial : test.serial.skip
const checkout = new URL('../../../../', import.meta.url).pathname

function passes(
  t: ExecutionContext,
  env: Readonly<Record<string, string>>,
  name: string,
  ...options: readonly string[]
): void {
  t.timeout(10 * 60_000)
  const file = new URL(name, import.meta.url).pathname
  const ava = ['node_modules/ava/entrypoints/cli.mjs', '--serial', '--timeout=8m']
  const { status, stdout } = spawnSync(process.execPath, [...ava, ...options, file], {
    cwd: checkout,
    env: { ...process.env, ...env },
    encoding: 'utf8',
  })
  t.is(status, 0, stdout.slice(-4000))
}

test.before(() => ensurePackages(['frr']))

test.serial('the newest FRR: sessions with a password, BFD, and routes both ways', (t) => {
  const first = ['--match=the walk-through*', '--match=a second peer*']
  passes(t, { MIDONET_TEST_FRR: 'sid' }, 'bgp.test.js', ...first)
})

for (const suite of ['trixie', 'sid'])
  onlyLong(`FRR of Debian ${suite} passes the tests of BGP`, (t) =>
    passes(t, { MIDONET_TEST_FRR: suite }, 'bgp.test.js'),
  )

onlyLong('nftables and iptables of Debian trixie pass the tests of the gateway', (t) =>
  passes(t, { MIDONET_TEST_FIREWALL: 'trixie' }, 'gateway.test.js'),
)
