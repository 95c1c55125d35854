<Components>
  <_ Name="T1" Type="IDL:p:1.0" Container="SITE/WEST" ImplLang="py"/>
</Components>
