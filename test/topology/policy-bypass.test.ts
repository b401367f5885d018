/** The networks and entries that let a container avoid a part of its egress list. */

import test from 'ava'
import { findUnusedEntries } from '../../driver/model/policy/unused.ts'
import type { Endpoint } from '../../topology/model.ts'
import { findBypassed } from '../../topology/policy/in-force.ts'
import { Site } from '../isolation/site.ts'
import { hostile, routed } from '../isolation/suite.ts'

test('a security group hides the bypass of a list only if it filters egress', async (t) => {
  for (const hasEgressRules of [false, true]) {
    const { store } = await Site.open((plan) => {
      for (const number of [1, 2]) plan.network(number)
      plan.group('web', ['accept'])
      if (hasEgressRules) plan.group('web-out', ['drop'])
      plan.container(hostile, { policy: { egress: [] }, sandbox: '/netns/1' })
      plan.container(routed, { groups: ['web'], sandbox: '/netns/1' })
    })
    const member = store.get('endpoint', routed.id)
    // Only CNI attachments are examined, and those of one container have the same id.
    const cni = {} as Endpoint['cni']
    const bypassed = member && findBypassed(store, { ...member, cni })
    t.is(bypassed?.id, hasEgressRules ? undefined : hostile.id)
  }
})

test('a checked entry is reported if another one allows any server name in its place', async (t) => {
  for (const [list, isUnused] of Object.entries({
    'a.example:443 a.example:443/tcp': true,
    'a.example:443/tls *.example/tcp': true,
    'a.example:8443/tls a.example': true,
    'a.example:443/tls a.example:443': false,
    'a.example:443 *.example': false,
    'a.example:443 a.example:80': false,
    'a.example:443 a.example:443/udp': false,
    'a.example:443 *.example:443/tls': false,
    'a.example a.example:443/tcp': false,
    '*.example:443 a.example:443/tcp': false,
  })) {
    const egress = list.split(' ')
    const { store } = await Site.open((plan) => {
      plan.network(1)
      plan.container(hostile, { policy: { egress } })
    })
    const endpoint = store.get('endpoint', hostile.id)
    const unused = endpoint && findUnusedEntries(store, endpoint, { networkName: () => undefined })
    t.deepEqual(
      unused?.map(({ entry }) => entry),
      isUnused ? egress.slice(0, 1) : [],
      list,
    )
  }
})

test('an ingress entry with a published port is reported with the entry to write', async (t) => {
  const publications = Object.entries({
    8080: 80,
    8081: 81,
    8082: 90,
    81: 82,
    443: 443,
    9000: 90,
  }).map(
    ([hostPort, port]) =>
      ({ protocol: 'tcp', hostAddress: '0.0.0.0', hostPort: Number(hostPort), port }) as const,
  )
  for (const [list, instead] of Object.entries({
    'any:8080': 'any:80',
    'internet:8080 web:80': 'internet:80',
    'any:8080-8082': 'any:80-81 any:90',
    'any:8080 any:80': '',
    'any:8080/udp any:443 any:81 any:9000 any:1024-65535': '',
  })) {
    const { store } = await Site.open((plan) => {
      plan.network(1)
      plan.container(hostile, { policy: { ingress: list.split(' ') } })
    })
    const endpoint = store.get('endpoint', hostile.id)
    const facts = { networkName: () => undefined, exposed: ['9000/tcp'] }
    const unused = endpoint && findUnusedEntries(store, { ...endpoint, publications }, facts)
    t.is(unused?.map(({ reason }) => reason.split('; write ')[1]).join(), instead, list)
  }
})
