/** The jobs that test the drivers with Debian's Neutron and Octavia. */
import { suite } from '../../lab/openstack/controller.ts'
import type { Job } from '../../runner/job.ts'

const needs = ['wheel-packages', `openstack-${suite}`] as const

export const jobs: readonly Job[] = [
  {
    files: ['system/openstack/openstack'],
    shards: ['default'],
    match: ['machines get their addresses*'],
    needs,
  },
  {
    files: ['system/openstack/openstack-neutron'],
    shards: ['openstack'],
    needs: [...needs, 'ipv6-clients'],
  },
  ...['openstack', 'openstack-octavia', 'openstack-fault'].map(
    (file): Job => ({ files: [`system/openstack/${file}`], shards: ['openstack'], needs }),
  ),
  ...['openstack-api', 'openstack-tempest'].map(
    (file): Job => ({ files: [`system/openstack/${file}`], shards: ['optional'], needs }),
  ),
  // Only this Octavia has security groups for a VIP, which the provider must reject.
  {
    files: ['system/openstack/openstack'],
    variant: 'openstack-sid',
    shards: ['optional'],
    needs: ['wheel-packages', 'openstack-sid'],
    env: { MIDONET_TEST_OPENSTACK: 'sid' },
  },
]
