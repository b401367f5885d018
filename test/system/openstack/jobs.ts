/** The jobs that test the drivers with Debian's Neutron and Octavia. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  'openstack',
  'openstack-api',
  'openstack-fault',
  'openstack-tempest',
].map((file) => ({
  files: [`system/openstack/${file}`],
  shards: ['openstack'],
  needs: ['wheel-packages', 'openstack-bookworm'],
}))
