/** The ports on which entries check the TLS server name, and the spelling of version 0.3.0. */
import test from 'ava'
import { findUncovered } from '../../topology/policy/cover.ts'
import { formatEntry, parseEntry } from '../../topology/policy/entry.ts'
import { checkedPortsOf, currentMeaning, spell } from '../../topology/policy/name-check.ts'

test('a DNS name checks TCP port 443, unless /tcp is written', (t) => {
  for (const [typed, canonical, checked, earlier] of [
    ['a.example', 'a.example', '443-443', ''],
    ['A.example.:443', 'a.example:443', '443-443', ''],
    ['*.example:443', '*.example:443', '443-443', ''],
    ['a.example:1-443', 'a.example:1-443', '443-443', ''],
    ['a.example:443-443/TCP', 'a.example:443/tcp', '', ''],
    ['a.example:400-500/tcp', 'a.example:400-500/tcp', '', ''],
    ['*.example/tcp', '*.example/tcp', '', ''],
    ['a.example:444-500/tcp', 'a.example:444-500', '', ''],
    ['a.example:443/udp', 'a.example:443/udp', '', ''],
    ['a.example/icmp', 'a.example/icmp', '', ''],
    ['a.example:443/tls', 'a.example:443/tls', '443-443', '443-443'],
    ['a.example:400-500/tls', 'a.example:400-500/tls', '400-500', '400-500'],
    ['db:443/tcp', 'db:443', '', ''],
    ['a.example@net:443/tcp', 'a.example@net:443', '', ''],
    ['internet:443/tcp', 'internet:443', '', ''],
  ] as const) {
    const entry = parseEntry(typed, 'egress')
    const ports = [currentMeaning, {}].map((meaning) =>
      Object.values(checkedPortsOf(entry, meaning) ?? {}).join('-'),
    )
    t.deepEqual([formatEntry(entry), ...ports], [canonical, checked, earlier], typed)
    t.deepEqual(parseEntry(canonical, 'egress'), entry, typed)
  }
})

test('a list with the earlier meaning has no /tcp after a port', (t) => {
  const list = ['@base', 'a.example:443/tcp', 'a.example:443', 'b.example/tcp', 'c.example:443/tls']
  t.deepEqual(spell(list, currentMeaning), list)
  t.deepEqual(spell(list, {}), ['@base', 'a.example:443', 'b.example/tcp', 'c.example:443/tls'])
})

test('an entry that checks the name does not cover one that does not', (t) => {
  for (const [narrow, wide, isCovered, wasCovered] of [
    ['a.example:443/tcp', 'a.example:443', false, true],
    ['a.example:443/tcp', 'a.example', false, true],
    ['a.example/tcp', 'a.example', false, true],
    ['a.example:400-500/tcp', 'a.example:1-600', false, true],
    ['a.example:443', 'a.example:443/tls', false, false],
    ['a.example:443', 'a.example:443/tcp', true, true],
    ['a.example:443/tls', 'a.example:443', true, true],
    ['a.example:400-500', 'a.example', true, true],
    ['a.example:80', 'a.example', true, true],
    ['a.example:443/udp', 'a.example', true, true],
    ['a.example:443/tcp', 'any:443', true, true],
  ] as const)
    t.deepEqual(
      [currentMeaning, {}].map((meaning) => !findUncovered([narrow], [wide], 'egress', meaning)),
      [isCovered, wasCovered],
      `${narrow} in ${wide}`,
    )
})
