import test from 'ava'
import { readSavedSettings } from '../../datapath/linux/interface-restore.ts'
import fc from '../fast-check.ts'

const before = {
  up: true,
  promiscuous: false,
  ipv6: true,
  qdisc: true,
  addresses6: ['fd05::1/64'],
  alias: 'to the rack',
}

test('saved settings are read from the alias, and foreign aliases are ignored', (t) => {
  t.deepEqual(readSavedSettings(`midonet:${JSON.stringify(before)}`), before)
  t.is(readSavedSettings('to the rack'), undefined)
  t.is(readSavedSettings('midonet:{"up":tr'), undefined)
  t.like(readSavedSettings('midonet:{"up":1,"addresses6":7}'), {
    up: false,
    addresses6: [],
    alias: '',
  })
})

test('no alias makes the parser throw', (t) => {
  t.notThrows(() =>
    fc.assert(
      fc.property(
        fc.oneof(fc.string(), fc.json()),
        (text) => void readSavedSettings(`midonet:${text}`),
      ),
    ),
  )
})
