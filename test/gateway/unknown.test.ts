/** Tests that a failure to read the state of the host is not taken for its absence. */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { constants, tmpdir } from 'node:os'
import test from 'ava'
import { openFrr } from '../../bgp/frr.ts'
import { NetlinkError, type NetlinkSocket } from '../../datapath/linux/netlink.ts'
import { findFilter } from '../../datapath/linux/tc.ts'
import { kernelSettings } from '../../gateway/host/exec.ts'

test('a kernel setting that cannot be read is not missing', (t) => {
  t.is(kernelSettings.read('net/ipv4/no_such_setting'), undefined)
  t.throws(() => kernelSettings.read('net/ipv4'), { code: 'EISDIR' })
  t.deepEqual(kernelSettings.tables('no_such_names'), [])
  t.throws(() => kernelSettings.tables('.'), { code: 'EISDIR' })
})

test('a daemon whose pid file cannot be read has not exited', (t) => {
  const folder = mkdtempSync(`${tmpdir()}/midonet-frr-`)
  t.teardown(() => rmSync(folder, { recursive: true }))
  const daemon = openFrr({ namespace: `${folder}/namespace`, folder })
  t.is(daemon.process, undefined)
  mkdirSync(`${folder}/zebra.pid`)
  t.throws(() => daemon.process, { code: 'EISDIR' })
})

test("a failed dump does not hide another program's filters", (t) => {
  const dump: NetlinkSocket['dump'] = () => {
    throw new NetlinkError('filters', constants.errno.ENOBUFS, undefined)
  }
  t.throws(() => findFilter({ dump } as NetlinkSocket, 1, 'ingress'), { code: 'ENOBUFS' })
})
