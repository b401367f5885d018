/** The jobs that test the quick start, the packages and the release. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/install/quickstart'], shards: ['default', 'install'] },
  { files: ['system/install/manual'], match: ['*README', '*tutorial'], shards: ['default'] },
  { files: ['system/install/manual'], shards: ['install'] },
  { files: ['system/install/small-host'], shards: ['install'], needs: ['conda-compose'] },
  { files: ['system/install/plugin-build'], shards: ['default'], needs: ['plugin'] },
  { files: ['system/install/deb-build'], shards: ['install'], isOnline: true },
  { files: ['system/install/package'], shards: ['install'], isOnline: true },
  {
    files: ['system/install/bare'],
    shards: ['install'],
    needs: ['container-packages', 'bare-bookworm', 'systemd-trixie'],
  },
  {
    files: ['system/install/first-hour'],
    shards: ['install'],
    needs: ['container-packages', 'bare-bookworm', 'systemd-trixie'],
  },
  {
    files: ['system/install/quickstart-packages'],
    shards: ['install'],
    needs: ['container-packages', 'bare-bookworm'],
  },
  {
    files: ['system/install/bare-packages'],
    shards: ['install'],
    needs: ['container-packages', 'systemd-trixie', 'plugin'],
  },
  {
    files: ['system/install/deb'],
    shards: ['install'],
    needs: ['container-packages', 'systemd-bookworm'],
  },
  {
    files: ['system/install/network-managers'],
    shards: ['install'],
    needs: ['container-packages', 'systemd-bookworm'],
  },
  { files: ['system/install/lintian'], shards: ['install'], needs: ['lintian', 'wheel-packages'] },
  {
    files: ['system/install/release'],
    shards: ['install'],
    needs: ['wheel-packages', 'arm64-emulator'],
  },
]
