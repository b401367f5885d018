/** The conditions of a pool member in words. The console runs this file too. */

/** By condition (member-view.ts). */
export const memberConditionTexts = {
  active: 'active',
  drained: 'drained',
  failing: 'failed health check',
  'host-down': 'host down',
  starting: 'starting',
  unhealthy: 'unhealthy',
  paused: 'paused',
  stopping: 'stopping',
  stopped: 'stopped',
  absent: 'no container has the address',
} as const
