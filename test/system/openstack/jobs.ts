/** The jobs that test the drivers with Debian's Neutron and Octavia. */
import { suite } from '../../lab/openstack/controller.ts'
import type { Job } from '../../runner/job.ts'

const needs = ['wheel-packages', `openstack-${suite}`] as const

export const jobs: readonly Job[] = [
  {
    files: ['system/openstack/openstack'],
    shards: ['default'],
    match: [
      'a port is ACTIVE*',
      'machines get their addresses*',
      'metadata is*',
      'a floating IP is closed*',
    ],
    needs,
  },
  {
    files: ['system/openstack/openstack-neutron'],
    shards: ['openstack'],
    needs: [...needs, 'ipv6-clients'],
  },
  ...[
    'openstack',
    'openstack-octavia',
    'openstack-api',
    'openstack-fault',
    'openstack-tempest',
  ].map((file): Job => ({ files: [`system/openstack/${file}`], shards: ['openstack'], needs })),
]
