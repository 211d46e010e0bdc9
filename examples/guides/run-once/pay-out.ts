// The first call leaves the slot open, the second pays, and the third gets the recorded result.

import { Client, NoEffect } from "ringfence";

type Payout = { invoice: string; account: string; cents: bigint };

const payOut = new Client().once(
  { resource: ({ invoice }: Payout) => `invoice/${invoice}`, action: "pay", slot: ({ invoice }) => invoice },
  async ({ account, cents }) => {
    if (!account.startsWith("DE")) throw new NoEffect(`there is no account ${account}`);
    console.log("calling the bank");
    return { cents, due: new Date("2030-01-31") };
  },
);

for (const account of ["ED89", "DE89", "DE89"]) {
  try {
    const { cents, due } = await payOut({ invoice: "I-7", account, cents: 500n });
    console.log(cents, due.getUTCFullYear());
  } catch (error) {
    if (!(error instanceof NoEffect)) throw error;
    console.log(error.message);
  }
}

// Output:
// there is no account ED89
// calling the bank
// 500n 2030
// 500n 2030
