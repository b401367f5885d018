/** A program that restarts once with a handover. With the argument `failing`, its shutdown fails. */
import { createStopper, takeOutcome } from '../../core/restart.ts'

const outcome = takeOutcome()
if (Object.keys(outcome).length > 0) console.log(JSON.stringify(outcome))
else {
  const stopper = createStopper(async () => {
    if (process.argv[2] === 'failing') throw new Error('the store did not close')
  })
  await stopper.restart(async () => {
    console.log('handed over')
    return 'a warning'
  })
}
